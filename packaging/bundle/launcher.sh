#!/bin/sh
# Runs svcmesh with the interpreter in this directory tree. Links to this file work from anywhere.
svcmesh_root=$(command -p readlink -f -- "$0" 2>/dev/null || readlink -f -- "$0") || exit
svcmesh_root=${svcmesh_root%/bin/*}
. "$svcmesh_root/libexec/start.sh"
