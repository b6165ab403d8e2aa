#!/bin/bash
# Assembles the third-party part of the bundle from the pinned packages. build.sh runs it and caches the result.
# Usage: runtime.sh DIRECTORY   Creates DIRECTORY/svcmesh, and DIRECTORY/tools with pip and setuptools.
set -euo pipefail
here=$(dirname "$(realpath "$0")") bundle=$1/svcmesh tools=$1/tools
pins=$here/interpreter-$(uname -m).txt
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# conda writes the installation path into the interpreter and into libcrypto, which trusts the CA certificates
# below that path. The path must be the same in every build, and one that only root could create.
mapfile -t specs < <(awk '!/^#/ { print $1 "==" $2 "=" $3 }' "$pins")
XDG_CACHE_HOME=$work MAMBA_REGISTER_ENVS=false MAMBA_ADD_PIP_AS_PYTHON_DEPENDENCY=false micromamba create \
    --yes --quiet --override-channels --channel conda-forge --no-deps --no-pyc --always-copy --skip-run-link-scripts \
    --root-prefix "$work/conda" --prefix "$work/env" --relocate-prefix /nonexistent/svcmesh "${specs[@]}"
grep -v '^#' "$pins" | while read -r name version build hash; do
    echo "$hash  $(find "$work/conda" -name "$name-$version-$build.conda")"
done | sha256sum --check --quiet --strict

mkdir -p "$bundle"/{lib,libexec} "$tools"
python=$bundle/libexec/python3
cp -L "$work/env/bin/python3" "$python"
# A process is named after the file that it was started from.
ln -s python3 "$bundle/libexec/svcmesh"
ln -s python3 "$bundle/libexec/consul"
cp -L "$work"/env/lib/lib{crypto.so.3,expat.so.1,ffi.so.8,gcc_s.so.1,mpdec.so.4,ssl.so.3,stdc++.so.6,z.so.1} "$bundle/lib/"
mv "$(realpath "$work"/env/lib/python3.??)" "$bundle/lib/"
stdlib=$(echo "$bundle"/lib/python3.*)

"$python" -B -m zipfile --extract "$stdlib"/ensurepip/_bundled/pip-*.whl "$tools"
pip_install() {
    PYTHONPATH=$tools "$python" -B -s -m pip install --quiet --no-cache-dir --no-compile --root-user-action=ignore \
        --no-warn-script-location --no-deps --only-binary :all: --require-hashes "$@"
}
rm -rf "$stdlib"/site-packages/*
pip_install --requirement "$here/build-requirements.txt" --target "$tools"
pip_install --requirement "$here/../requirements.txt"
"$python" -I -B "$here/licenses.py" "$work/env" >"$bundle/THIRD-PARTY-LICENSES"

# Remove what svcmesh does not use, including the modules whose libraries are not bundled.
rm -rf "$bundle/bin" "$stdlib"/{config-*,curses,dbm,ensurepip,idlelib,pydoc_data,sqlite3,test,tkinter,turtle*,*.orig} \
    "$stdlib"/lib-dynload/{_bz2,_ctypes_test,_curses,_lzma,_sqlite3,_test,_tkinter,_uuid,_xx,readline,xx}* \
    "$stdlib"/site-packages/*.dist-info/RECORD
find "$stdlib" -name __pycache__ -prune -exec rm -r {} +
find "$stdlib" \( -name '*.pyi' -o -name '*.pyx' -o -name '*.px[di]' -o -name '*.[ch]' -o -name '*.cpp' \) -delete
find "$python" "$bundle/lib" -type f \( -name python3 -o -name '*.so' -o -name '*.so.*' \) -print0 |
    xargs -0 -n 1 sh -c 'strip --strip-unneeded -o "$0.stripped" "$0" && mv "$0.stripped" "$0"'
"$python" -B -s -m compileall -q --invalidation-mode unchecked-hash -s "$bundle" "$stdlib"
