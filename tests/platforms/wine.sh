#!/bin/bash
# Usage: wine.sh DIRECTORY ARGUMENT...   Installs the wheel from install.sh under Wine, and runs that Python with ARGUMENTs.
#
# Needs root, and the namespaces of `make test-windows`, with which Wine's server ends. Drive Z has Wine's own libraries,
# DIRECTORY and the current directory.
set -euo pipefail
tools=$(realpath "$1") root=$(realpath "$1/wine")
mkdir -p "$root"/{etc,tmp}
# This comes first, because the checkout may be in /tmp.
mount -t tmpfs tmpfs "$root/tmp"
for directory in /dev /proc "$PWD" "$tools"; do
    mkdir -p "$root$directory"
    mount --bind "$directory" "$root$directory"
done
cp /etc/hosts /etc/passwd "$root/etc/"

export WINEPREFIX=$tools/wine-prefix WINESERVER=/usr/lib/wine/wineserver64 WINEPATH=Z:$tools/windows-python/Library/bin
export WINEDEBUG=-all WINEDLLOVERRIDES='mscoree=;mshtml=;winemenubuilder.exe=' LC_ALL=C.UTF-8
unset DISPLAY "${!PYTHON@}" "${!PIP_@}"
# Python cannot start under Wine if one of its standard streams is a socket or is closed, so give it pipes.
wine() { true | unshare --root "$root" --wd "$PWD" /usr/lib/wine/wine64 "$@" 2>&1 | sed -u '/FreeType\|freetype\|or equal to 2.0.5/d'; }

python=$tools/windows-venv/Scripts/python.exe
[ -f "$python" ] || wine "$tools/windows-python/python.exe" -m venv --without-pip "Z:$tools/windows-venv"
rm -rf "$tools"/windows-venv/Lib/site-packages/{dnsserver,gossip,svcmesh}*
wine "$python" -P "Z:$(echo "$tools"/wheels/pip-*.whl | cut -d ' ' -f 1)/pip" install --quiet --no-compile --no-index \
    --find-links "Z:$tools/wheels" svcmesh pytest
wine "$python" -P "${@:2}"
