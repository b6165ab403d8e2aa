# Sourced by the build scripts. Reads the architecture to build for from ARCH, which defaults to this host's.
# Sets $architecture to Debian's name for it, and $machine to the kernel's.
case $(uname -s)-${ARCH:-$(uname -m)} in
Linux-amd64 | Linux-x86_64) architecture=amd64 machine=x86_64 ;;
Linux-arm64 | Linux-aarch64) architecture=arm64 machine=aarch64 ;;
*) echo "$0: the release files can be built only on Linux, for ARCH=amd64 or ARCH=arm64" >&2; exit 1 ;;
esac
