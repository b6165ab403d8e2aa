#!/bin/sh
# Runs svcmesh with the interpreter in this directory tree. Links to this file work from anywhere.

# See svcmesh/lib/startup_signals.py.
case $1 in agent | template) trap '' HUP ;; esac
[ $$ != 1 ] || { trap 'exit 130' INT; trap 'exit 143' TERM; }

svcmesh_root=$(command -p readlink -f -- "$0" 2>/dev/null || readlink -f -- "$0") || exit
svcmesh_root=${svcmesh_root%/bin/*}
. "$svcmesh_root/libexec/start.sh"
