#!/bin/bash
# Usage: fresh_debian.sh root|user [TARGET...]
# Runs the README's make targets on the last commit, in a minimal Debian 12 with its security updates. Needs root and debootstrap.
set -euo pipefail
umask 022
account=$1
targets=${*:2}
checkout=$(cd "$(dirname "$0")/../.." && pwd)

# Mounts and processes end with these namespaces.
if [ $$ != 1 ]; then
    SYSTEM=$(mktemp -d)
    trap 'rmdir "$SYSTEM"' EXIT
    SYSTEM=$SYSTEM unshare --mount --uts --pid --kill-child --mount-proc "$0" "$@"
    exit
fi

mount -t tmpfs -o mode=755 none "$SYSTEM"
cd "$SYSTEM"
debootstrap --variant=minbase --include=ca-certificates,make,sudo bookworm . >/dev/null
mirror=$(awk '{ print $2; exit }' etc/apt/sources.list)
echo "deb $mirror-security bookworm-security main" >>etc/apt/sources.list
cp /etc/hosts etc/hosts
cp -r /usr/local/share/ca-certificates usr/local/share/
git clone --quiet "$checkout" srv/svcmesh
mount -t proc none proc
mount --rbind /dev dev
mount --rbind /sys sys

# Unlike chroot, pivot_root lets an ordinary user create namespaces.
pivot_root . mnt
hash -r
unset TMPDIR
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin
umount --lazy /mnt
update-ca-certificates
apt-get -qq update
apt-get -qq upgrade
useradd --create-home user
echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user
chown -R "$account" /srv/svcmesh
cd /srv/svcmesh

as_account() { sudo --user "$account" SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt "$@"; }

check_cluster() {
    : >/tmp/cluster.log
    as_account make cluster >>/tmp/cluster.log 2>&1 &
    deadline=$(($(date +%s) + 900))
    until grep -q Ctrl-C /tmp/cluster.log; do
        if ! kill -0 $! || [ "$(date +%s)" -gt "$deadline" ]; then
            cat /tmp/cluster.log
            exit 1
        fi
        sleep 1
    done
    dig @127.0.0.4 -p 8600 +short web.service.consul | grep -x 127.0.0.2
    # The parent of the agents is the script that make has started.
    agent=$(cat /tmp/svcmesh-*/n1/lock)
    kill "$(awk '$1 == "PPid:" { print $2 }' "/proc/$agent/status")"
    wait $!
}

for target in ${targets:-cluster partition test}; do
    if [ "$target" = cluster ]; then check_cluster; else as_account make "$target"; fi
    echo "make $target passed as $account."
done
