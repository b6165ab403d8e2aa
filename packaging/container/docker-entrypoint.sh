#!/bin/sh
# The entry point of the svcmesh image. docs/install.md describes it, and svcmesh_cli.bundle.container implements it.
exec /opt/svcmesh/libexec/python3 -I -B -m svcmesh_cli.bundle.container "$@"
