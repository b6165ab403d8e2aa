#!/bin/bash
# Usage: install.sh wine|qemu|gvisor DIRECTORY   Unpacks the programs for one platform's tests into DIRECTORY, if they are missing.
#
# Nothing is installed in the system. In particular, no maintainer script runs, so QEMU registers no binfmt handler.
set -euo pipefail
tools=$(realpath -m "$2")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Usage: unpack DIRECTORY SUITE ARCHITECTURE PACKAGE...   Unpacks Debian packages, without their dependencies.
unpack() (
    [ ! -d "$1" ] || exit 0
    echo "Unpacking from Debian $2: ${*:4}"
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | sed -n '\,/debian/$,p' | sed -n 1p)
    cd "$(mktemp -d -p "$work")"
    mkdir -p lists/partial cache "$tools"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $2 main" >sources.list
    options=(-qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o Dir::State::Lists="$PWD/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$PWD/cache"
        -o APT::Sandbox::User="$(id -un)" -o APT::Architecture="$3" -o APT::Architectures::="$3")
    apt-get "${options[@]}" update
    apt-get "${options[@]}" download "${@:4}"
    for package in *.deb; do dpkg --extract "$package" "$1.new"; done
    mv "$1.new" "$1"
)

install_wine() {
    # Debian 13 has Wine 10. Older versions lack a library that wheels built with Rust import.
    unpack "$tools/wine" trixie amd64 wine64 libwine libz-mingw-w64 libc6 libgcc-s1 libunwind8 liblzma5 zlib1g
    for name in lib lib64; do ln -sfn "usr/$name" "$tools/wine/$name"; done
    [ -f "$tools/windows-python/python.exe" ] || micromamba create --yes --quiet --override-channels --channel conda-forge \
        --platform win-64 --no-pyc --root-prefix "$work/conda" --prefix "$tools/windows-python" "python=$(<.python-version)"
    # The Python under Wine has no network, so fetch everything that it will install. This pip evaluates the
    # environment markers for Linux, and would miss colorama.
    rm -rf "$tools"/wheels/svcmesh-* build/lib
    pip=("$PYTHON" -m pip --quiet --disable-pip-version-check)
    "${pip[@]}" wheel --no-deps --wheel-dir "$tools/wheels" .
    "${pip[@]}" download --only-binary :all: --platform win_amd64 --dest "$tools/wheels" \
        --constraint tests/constraints.txt "$tools"/wheels/svcmesh-*.whl colorama pip pytest
}

install_qemu() {
    unpack "$tools/qemu" bookworm amd64 qemu-user-static
    unpack "$tools/arm64-libc" bookworm arm64 libc6
}

install_gvisor() {
    unpack "$tools/gvisor" bookworm amd64 runsc
}

"install_$1"
