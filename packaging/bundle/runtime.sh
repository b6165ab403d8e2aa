#!/bin/bash
# Assembles the third-party part of the bundle from the pinned packages. build.sh runs it and caches the result.
# Usage: runtime.sh DIRECTORY MACHINE STRIP
#
# Creates DIRECTORY/svcmesh for MACHINE (x86_64 or aarch64), whose files the program STRIP can read. Nothing in it is run.
# That is left to DIRECTORY/builder, the same Python and dependencies for this host, with pip and setuptools.
set -euo pipefail
here=$(dirname "$(realpath "$0")") bundle=$1/svcmesh builder=$1/builder machine=$2 strip=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Usage: install_interpreter MACHINE PREFIX
install_interpreter() {
    local pins=$here/interpreter-$1.txt specs
    mapfile -t specs < <(awk '!/^#/ { print $1 "==" $2 "=" $3 }' "$pins")
    # conda writes the installation path into the interpreter and into libcrypto, which trusts the CA certificates
    # below that path. The path must be the same in every build, and one that only root could create.
    XDG_CACHE_HOME=$work MAMBA_REGISTER_ENVS=false MAMBA_ADD_PIP_AS_PYTHON_DEPENDENCY=false CONDA_OVERRIDE_GLIBC=2.28 \
        micromamba create --platform "linux-${1#x86_}" \
        --yes --quiet --override-channels --channel conda-forge --no-deps --no-pyc --always-copy --skip-run-link-scripts \
        --root-prefix "$work/conda-$1" --prefix "$2" --relocate-prefix /nonexistent/svcmesh "${specs[@]}" ||
        { echo "micromamba could not install the packages in $pins" >&2; exit 1; }
    grep -v '^#' "$pins" | while read -r name version build hash; do
        echo "$hash  $(find "$work/conda-$1" -name "$name-$version-$build.conda")"
    done | sha256sum --check --quiet --strict
}
install_interpreter "$machine" "$work/env"
install_interpreter "$(uname -m)" "$builder"

mkdir -p "$bundle"/{lib,libexec}
python=$bundle/libexec/python3
cp -L "$work/env/bin/python3" "$python"
# A process is named after the file that it was started from.
ln -s python3 "$bundle/libexec/svcmesh"
ln -s python3 "$bundle/libexec/consul"
cp -L "$work"/env/lib/lib{crypto.so.3,expat.so.1,ffi.so.8,gcc_s.so.1,mpdec.so.4,ssl.so.3,stdc++.so.6,z.so.1} "$bundle/lib/"
mv "$(realpath "$work"/env/lib/python3.??)" "$bundle/lib/"
stdlib=$(echo "$bundle"/lib/python3.*)

run_python() { "$builder/bin/python3" -B -s -P "$@"; }
run_python -m zipfile --extract "$builder"/lib/python3.??/ensurepip/_bundled/pip-*.whl "$builder"/lib/python3.??/site-packages
pip_install() {
    run_python -m pip install --quiet --no-cache-dir --no-compile --root-user-action=ignore \
        --no-warn-script-location --no-deps --only-binary :all: --require-hashes "$@"
}
rm -rf "$stdlib"/site-packages/*
pip_install --requirement "$here/build-requirements.txt" --requirement "$here/../requirements.txt"
pip_install --requirement "$here/../requirements.txt" --target "$stdlib/site-packages" \
    --platform=manylinux{2014,_2_{17..28}}_"$machine"
run_python "$here/licenses.py" "$work/env" "$stdlib/site-packages" >"$bundle/THIRD-PARTY-LICENSES"

# Remove what svcmesh does not use, including the modules whose libraries are not bundled.
rm -rf "$stdlib"/{site-packages/bin,config-*,curses,dbm,ensurepip,idlelib,pydoc_data,sqlite3,test,tkinter,turtle*,*.orig} \
    "$stdlib"/lib-dynload/{_bz2,_ctypes_test,_curses,_lzma,_sqlite3,_test,_tkinter,_uuid,_xx,_zstd,readline,xx}* \
    "$stdlib"/site-packages/*.dist-info/RECORD
# botocore describes hundreds of APIs. Keep the current one of EC2, and those that provide credentials.
apis=$stdlib/site-packages/botocore/data
find "$apis" -mindepth 1 -maxdepth 1 -type d ! -name ec2 ! -name signin ! -name sso ! -name sso-oidc ! -name sts -exec rm -r {} +
ls -d "$apis"/ec2/* | head -n -1 | xargs -d '\n' rm -r
find "$apis" -name 'examples-*.json' -delete
rm "$apis/../cacert.pem" # svcmesh trusts the host's CAs.
find "$stdlib" -name __pycache__ -prune -exec rm -r {} +
find "$stdlib" \( -name '*.pyi' -o -name '*.pyx' -o -name '*.px[di]' -o -name '*.[ch]' -o -name '*.cpp' \) -delete
find "$python" "$bundle/lib" -type f \( -name python3 -o -name '*.so' -o -name '*.so.*' \) -print0 |
    xargs -0 -n 1 sh -c '"$0" --strip-unneeded -o "$1.stripped" "$1" && mv "$1.stripped" "$1"' "$strip"
run_python -m compileall -q --invalidation-mode unchecked-hash -s "$bundle" "$stdlib"
