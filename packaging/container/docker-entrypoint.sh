#!/bin/sh
# The entry point of the svcmesh image. docs/integrate/docker.md describes it, and svcmesh_cli.bundle.container implements it.

# See svcmesh/lib/startup_signals.py.
trap '' HUP
[ $$ != 1 ] || { trap 'exit 130' INT; trap 'exit 143' TERM; }

set -- /opt/svcmesh/libexec/python3 -I -B -m svcmesh_cli.bundle.container "$@"
# Keep the stop signals pending until Python can handle them. BusyBox and older coreutils lack this option.
if [ $$ = 1 ] && env --block-signal=TERM true 2>/dev/null; then
    exec env --block-signal=INT,TERM "$@"
fi
exec "$@"
