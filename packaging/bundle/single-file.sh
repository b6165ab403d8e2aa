#!/bin/sh
# svcmesh as a single file: this script, followed by a tar.gz archive of svcmesh and its Python interpreter.
# The first run unpacks the archive into a cache directory. The script needs only the tools that BusyBox has.

# See svcmesh/lib/startup_signals.py.
case $1 in agent | template) trap '' HUP ;; esac
[ $$ != 1 ] || { trap 'exit 130' INT; trap 'exit 143' TERM; }

# Succeeds if only root and the user $user can change the cache directory $1 and the copy in it, if there is one.
# Sets $directory to the real path of $1. Every command runs this, so it starts only one process.
is_trusted() {
    [ ! -L "$1" ] && [ ! -k "$1" ] && cd -P -- "$1" || return
    directory=$PWD parent=$PWD
    cd "$OLDPWD"
    # $1 stays in the list, in case another user has just replaced it with a link.
    [ ! -e "$directory/$copy" ] || set -- "$directory/$copy" "$1"
    while [ -n "$parent" ]; do
        set -- "$@" "$parent"
        parent=${parent%/*}
    done
    entries=$(stat -c %u:0%a -- "$@" /) || return
    sticky_bit=0
    for entry in $entries; do
        owner=${entry%:*} mode=${entry#*:}
        [ "$owner" = 0 ] || [ "$owner" = "$user" ] || return
        [ $((mode & 022)) = 0 ] || [ $((mode & sticky_bit)) != 0 ] || return
        # In a sticky parent such as /var/tmp, other users cannot replace our entries.
        sticky_bit=01000
    done
}

# Succeeds if $1 is an intact copy. Programs that clean /var/tmp delete files that have not been read for a while,
# so the test uses a file that svcmesh never reads.
is_intact() {
    [ ! -L "$1" ] && [ -f "$1/THIRD-PARTY-LICENSES" ] && [ -x "$1/libexec/python3" ]
}

# Succeeds if $directory has clearly too little space for the archive and a copy. Some file systems report no size.
is_full() {
    space=$(stat -f -c '%b %f %S' "$directory") && set -- $space && [ "$1" != 0 ] && [ $(($2 * $3)) -lt 120000000 ]
}

# Unpacks the archive in the temporary directory $1, then moves the copy into $directory.
unpack() {
    # Running an empty file fails on a file system that is mounted with noexec.
    touch "$1/probe" && chmod 700 "$1/probe" && "$1/probe" || return
    tail -n +@ARCHIVE_LINE@ <"$program" >"$1/archive" || return
    if [ "$(sha256sum <"$1/archive")" != "$checksum  -" ]; then
        failure="this file is damaged or was replaced while it started"
        return 1
    fi
    tar -xzof "$1/archive" -C "$1" && rm "$1/archive" && mv "$1/svcmesh" "$1/$copy" && touch "$1/$copy" || return
    # A crash must not leave empty files under the final name.
    sync -f "$1" || sync
    if [ -e "$directory/$copy" ] && ! is_intact "$directory/$copy"; then
        mv "$directory/$copy" "$1/damaged"
    fi
    # This fails without harm if a concurrent run has finished first.
    mv "$1/$copy" "$directory/"
}

# If the cache directory $1 is usable, prints the path of the copy in it and exits.
try() {
    [ -n "$1" ] && { [ -d "$1" ] || mkdir -p -- "$1"; } && [ -O "$1" ] && is_trusted "$1" || return
    if ! is_intact "$directory/$copy"; then
        # Otherwise every command would spend seconds on filling this disk, before it uses the next directory.
        ! is_full || return
        temporary=$(mktemp -d "$directory/$copy.XXXXXX") || return
        unpack "$temporary"
        rm -rf "$temporary"
        is_intact "$directory/$copy" || return
        "$directory/$copy/libexec/python3" -I -B -m svcmesh_cli.bundle.copies
    fi
    printf %s "$directory/$copy"
    exit
}

# Like try, for a name that another user may have taken. In that case, a random suffix is added once.
try_shared() {
    try "$1"
    [ -L "$1" ] || { [ -e "$1" ] && [ ! -O "$1" ]; } || return
    for other in "$1".??????; do
        if [ -d "$other" ] && [ -O "$other" ] && [ ! -L "$other" ]; then
            try "$other"
            return
        fi
    done
    try "$(mktemp -d "$1.XXXXXX")"
}

# Prints the path of the copy to run, or else the reason why there is none. The arguments are those of svcmesh.
find_copy() {
    PATH=/usr/bin:/bin:$PATH program=$0 checksum=@SHA256@
    copy=svcmesh-${checksum%????????????????????????????????}
    failure="no directory to unpack into; set SVCMESH_CACHE_DIR to one that only you can write, with 200 MB free and without noexec"
    unset CDPATH GZIP TAR_OPTIONS

    user=0
    if is_intact "/var/cache/svcmesh/$copy" && is_trusted /var/cache/svcmesh; then
        printf %s "$directory/$copy"
        exit
    fi

    user=$(id -u)
    # Root's copy serves all users.
    if [ "$user" = 0 ]; then umask 022; else umask 077; fi
    try "${SVCMESH_CACHE_DIR%/}"
    try /var/cache/svcmesh
    [ -O "$HOME" ] && try "$HOME/.cache/svcmesh"
    try_shared "/var/tmp/svcmesh-$user"
    data_dir= previous=
    for argument; do
        case $previous in -data-dir | --data-dir) data_dir=$argument ;; esac
        case $argument in -data-dir=* | --data-dir=*) data_dir=${argument#*=} ;; esac
        previous=$argument
    done
    # The agent's user can write the data directory, so root must not run anything from it.
    [ "$user" != 0 ] && [ -n "$data_dir" ] && try "$data_dir/.svcmesh-cache"
    printf %s "$failure"
    exit 1
}

# The subshell keeps the variables and the umask above from reaching svcmesh.
if ! svcmesh_root=$(find_copy "$@" 2>/dev/null </dev/null); then
    printf '%s: %s\n' "${0##*/}" "$svcmesh_root" >&2
    exit 1
fi
. "$svcmesh_root/libexec/start.sh"
exit
