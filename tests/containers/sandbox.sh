#!/bin/bash
# Usage: sandbox.sh DIRECTORY COMMAND...   Runs COMMAND where it can start a container engine from install.sh's DIRECTORY.
#        sandbox.sh --check                Fails, and prints why, if this machine cannot do that.
#
# COMMAND gets its own network, mount, PID, IPC, UTS and cgroup namespaces, with no route out, and cgroups below the
# caller's. All of them end with it. It keeps the ordinary file system. The engine runs in a second mount namespace, on
# an overlay of DIRECTORY/host, where /sys and the machine-wide part of /proc/sys are read-only. COMMAND's variables:
#
#   SANDBOX_PID     a process in the engine's mount namespace
#   SANDBOX_SHARED  an empty directory, at the same path in both mount namespaces
#   SANDBOX_TOOLS   DIRECTORY, likewise
set -euo pipefail
umask 022
PATH=$PATH:/usr/sbin:/sbin

# Prints the mount point, the controllers and the caller's cgroup, for each cgroup hierarchy.
hierarchies() {
    while IFS=: read -r _ controllers path; do
        if [ -n "$controllers" ]; then filter=(-t cgroup -O "$controllers"); else filter=(-t cgroup2); fi
        if target=$(findmnt -nfo TARGET "${filter[@]}"); then echo "$target ${controllers:-unified} $path"; fi
    done </proc/self/cgroup
}

clean_up() {
    [ -z "$child" ] || kill -KILL "$child" 2>/dev/null || true
    for group in "${groups[@]}"; do
        # A cgroup is busy until the kernel has ended its processes.
        for _ in {1..100}; do find "$group" -depth -type d -delete 2>/dev/null && break || sleep 0.1; done
    done
    rm -rf --one-file-system "$SANDBOX_STATE"
}

# Runs this script again with the given arguments, in the new cgroups and namespaces.
isolate() {
    [ "$(id -u)" = 0 ] || { echo "only root can start a container engine" >&2; exit 1; }
    # The path must be short enough for Unix sockets.
    SANDBOX_STATE=$(mktemp -d /tmp/svcmesh.XXXXXX) groups=() child=
    export SANDBOX_STATE
    trap clean_up EXIT
    trap 'exit 130' HUP INT TERM
    hierarchies >"$SANDBOX_STATE/cgroups"
    [ -s "$SANDBOX_STATE/cgroups" ] || { echo "no cgroup file system is mounted" >&2; exit 1; }
    while read -r target controllers path; do
        group=$target$path/${SANDBOX_STATE##*/}
        mkdir "$group"
        groups+=("$group")
        [ "$controllers" != cpuset ] || cp "$group"/../cpuset.{cpus,mems} "$group"
    done <"$SANDBOX_STATE/cgroups"
    (
        for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
        exec unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child --mount-proc "$0" "$@"
    ) &
    child=$! status=0
    wait $child || status=$?
    child=
    exit $status
}

create_network() {
    hostname host1
    ip link set lo up
    ip link add eth0 type bridge
    ip address add 10.99.0.1/24 dev eth0
    ip link set eth0 up
}

# Mounts a root file system on top of the directory $1, and changes to it.
mount_root() {
    # On a disk, each unmount of a container's overlay would sync the whole disk.
    mkdir "$SANDBOX_STATE/memory"
    mount -t tmpfs tmpfs "$SANDBOX_STATE/memory"
    cd "$SANDBOX_STATE/memory"
    mkdir upper work root data
    mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" overlay root
    cd root
    mkdir -p data dev/pts dev/shm proc run sys
    mount --bind ../data data
    mount -t tmpfs tmpfs run
    mount -t tmpfs tmpfs dev/shm
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs tmpfs sys/fs/cgroup
    while read -r target controllers _; do
        mkdir -p ".$target"
        if [ "$controllers" = unified ]; then
            mount -t cgroup2 cgroup2 ".$target"
        else
            mount -t cgroup -o "$controllers" cgroup ".$target"
        fi
    done <"$SANDBOX_STATE/cgroups"
}

# Becomes the process that keeps the engine's mount namespace alive, and prints its ID once that is ready.
hold_root() {
    mount_root "$SANDBOX_TOOLS/host"
    mkdir -p ".$SANDBOX_SHARED" ".$SANDBOX_TOOLS" old
    mount --bind "$SANDBOX_SHARED" ".$SANDBOX_SHARED"
    mount --bind -o ro "$SANDBOX_TOOLS" ".$SANDBOX_TOOLS"
    rm -f etc/resolv.conf
    echo "nameserver 10.99.0.1" >etc/resolv.conf
    printf '127.0.0.1 localhost\n10.99.0.1 host1\n' >etc/hosts
    pivot_root . old
    hash -r
    umount --lazy /old
    mount --make-rshared /
    echo $$
    exec sleep infinity
}

case $1 in
--check) isolate --check-inside ;;
--check-inside)
    create_network
    ip link add type veth
    nft 'table ip test { chain nat { type nat hook postrouting priority 0; masquerade; }; }'
    mkdir "$SANDBOX_STATE/empty"
    mount_root "$SANDBOX_STATE/empty"
    mknod dev/null c 1 3
    ;;
--hold-root) hold_root ;;
--inside)
    export SANDBOX_TOOLS=$2 SANDBOX_SHARED=$SANDBOX_STATE/shared SANDBOX_PID
    mkdir "$SANDBOX_SHARED"
    # Hide the sockets of the machine's own engine and service manager.
    mount -t tmpfs tmpfs /run
    create_network
    read -r SANDBOX_PID < <(unshare --mount "$0" --hold-root)
    # This shell stays PID 1, and reaps orphaned processes.
    "${@:3}"
    exit
    ;;
*) isolate --inside "$(realpath "$1")" "${@:2}" ;;
esac
