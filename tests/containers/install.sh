#!/bin/bash
# Usage: install.sh DIRECTORY   Installs what the container tests need, without pulling an image:
#
#   host/           Debian 13 with Docker, Compose, containerd and the CNI plugins
#   base/base.tar   a minimal Debian 12, which stands in for the image debian:12-slim
#   base/packages/  the packages that packaging/Dockerfile installs, so that its build needs no network
set -euo pipefail
umask 022
export DEBIAN_FRONTEND=noninteractive LC_ALL=C
unset TMPDIR
image_packages=$(sed -n 's/.*--no-install-recommends \(.*\) \\/\1/p' "$(dirname "$0")/../../packaging/Dockerfile")
version=$({ cat "$0"; echo "$image_packages"; } | sha256sum)
mkdir -p "$1"
cd "$1"

# Mounts and processes that a package's scripts leave behind end with their namespaces.
isolated() { unshare --mount --uts --pid --fork --kill-child --mount-proc "$@"; }

apt_get() {
    isolated chroot "$1" apt-get -qy --no-install-recommends -o Acquire::Retries=3 -o Dpkg::Options::=--force-unsafe-io "${@:2}"
}

bootstrap() {
    isolated debootstrap --variant=minbase "$1" "$2"
    printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
    chmod +x "$2/usr/sbin/policy-rc.d"
    cp /etc/hosts "$2/etc/hosts"
    apt_get "$2" clean
    apt_get "$2" update
}

install_host() {
    bootstrap trixie host
    apt_get host install busybox-static containernetworking-plugins docker-buildx docker-cli docker-compose docker.io \
        iproute2 iptables nftables
    apt_get host clean
}

install_base() {
    mkdir -p base/packages
    cd base
    bootstrap bookworm root
    apt_get root install --download-only $image_packages
    for file in root/var/cache/apt/archives/*.deb; do
        name=$(dpkg-deb --field "$file" Package).deb
        dpkg-deb --field "$file"
        printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "$name" "$(stat -c %s "$file")" "$(sha256sum <"$file" | cut -c -64)"
        mv "$file" "packages/$name"
    done >packages/Packages
    # engine.py serves the packages at this address.
    echo 'deb [trusted=yes] http://10.99.0.1:8099/ ./' >root/etc/apt/sources.list
    tar -C root -cf base.tar --exclude='./usr/share/'{doc,locale,info}'/*' --exclude='./var/lib/apt/lists/*' \
        --exclude='./var/cache/apt/*.bin' --exclude=./etc/{hosts,resolv.conf,hostname} .
    rm -rf --one-file-system root
}

jobs=()
for part in host base; do
    [ "$(cat $part.version 2>/dev/null)" != "$version" ] || continue
    echo "Installing $PWD/$part"
    rm -rf --one-file-system $part $part.version
    { (install_$part) >$part.log 2>&1; echo "$version" >$part.version; } &
    jobs+=("$!:$part")
done
status=0
for job in "${jobs[@]}"; do
    wait "${job%:*}" || { tail -n 20 "${job#*:}.log" >&2; status=1; }
done
exit $status
