#!/bin/sh
# svcmesh as a single file: this script, followed by a tar.gz archive of svcmesh and its Python interpreter.
# The first run unpacks the archive into a cache directory. The script needs only the tools that BusyBox has.

# See svcmesh/lib/startup_signals.py.
stop_signals='HUP INT TERM'
case $1 in agent | template) trap '' HUP; stop_signals='INT TERM' ;; esac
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
# so the test includes a file that svcmesh never reads. Testing every file would slow down each command.
is_intact() {
    [ ! -L "$1" ] && [ -x "$1/libexec/python3" ] || return
    for file in THIRD-PARTY-LICENSES libexec/start.sh libexec/svcmesh @LIBRARIES@; do
        [ -f "$1/$file" ] || return
    done
}

# Succeeds if $directory has clearly too little space for the archive and a copy. Some file systems report no size.
is_full() {
    space=$(stat -f -c '%b %f %S' "$directory") && set -- $space && [ "$1" != 0 ] && [ $(($2 * $3)) -lt 120000000 ]
}

# Records the reason $1 why the directory $candidate is not usable, and fails.
reject() {
    reasons="$reasons${reasons:+; }$candidate: $1"
    return 1
}

# Runs a command. If it fails, rejects the directory with the first line of the command's output.
step() {
    output=$("$@" 2>&1) || reject "${output%%"$newline"*}"
}

# Waits up to two minutes for other runs that unpack into $directory, so that together they need room for one copy.
# Fails if it has not got the lock, as on a host without flock. Unpacking is safe without it.
lock() {
    waited=0
    # Other users must not be able to open the file, because they could lock it.
    while [ $waited -lt 120 ] && (umask 077 && : >>"$directory/.lock"); do
        command exec 9<"$directory/.lock" || break
        flock -n 9
        case $? in 0) return 0 ;; 1) sleep 1 ;; *) return 1 ;; esac
        waited=$((waited + 1))
    done
    return 1
}

# Deletes the temporary directories of runs that were killed. Each is renamed first, so that a run without the lock
# cannot install half a copy.
delete_leftovers() {
    for leftover in "$directory"/svcmesh-????????????????????????????????.??????; do
        [ "$leftover" = "$temporary" ] || { mv "$leftover" "$temporary/leftover" && rm -rf "$temporary/leftover"; }
    done
}

copy_archive() {
    tail -n +@ARCHIVE_LINE@ <"$program" >"$temporary/archive"
}

# Unpacks the archive in the directory $temporary, then moves the copy into $directory.
unpack() {
    # Otherwise every command would spend seconds on filling this disk, before it uses the next directory.
    ! is_full || reject "not enough space" || return
    step touch "$temporary/probe" && step chmod 700 "$temporary/probe" || return
    "$temporary/probe" || reject "mounted with noexec" || return
    step copy_archive || return
    if [ "$(sha256sum <"$temporary/archive")" != "$checksum  -" ]; then
        failure="this file is damaged or was replaced while it started"
        return 1
    fi
    step tar -xzof "$temporary/archive" -C "$temporary" && step rm "$temporary/archive" || return
    if ! output=$("$temporary/svcmesh/libexec/python3" -I -B -c '' 2>&1); then
        failure="this file needs Linux on @ARCHITECTURE@ with glibc 2.28 or later, and its Python does not start: $output"
        return 1
    fi
    step mv "$temporary/svcmesh" "$temporary/$copy" && step touch "$temporary/$copy" || return
    # A crash must not leave empty files under the final name.
    sync -f "$temporary" || sync
    if [ -e "$directory/$copy" ] && ! is_intact "$directory/$copy"; then
        mv "$directory/$copy" "$temporary/damaged"
    fi
    # This fails without harm if a concurrent run has finished first.
    step mv "$temporary/$copy" "$directory/"
}

# Creates the copy in $directory unless another run does, and leaves nothing else there, even after a signal.
create_copy() {
    lock && is_locked=true || is_locked=false
    temporary=
    trap 'rm -rf "$directory/.lock" "$temporary"; printf interrupted; exit 1' $stop_signals
    if ! is_intact "$directory/$copy" && step mktemp -d "$directory/$copy.XXXXXX"; then
        temporary=$output
        ! $is_locked || delete_leftovers
        unpack && "$directory/$copy/libexec/python3" -I -B -m svcmesh_cli.bundle.copies
    fi
    rm -rf "$temporary" "$directory/.lock"
    exec 9<&-
    is_intact "$directory/$copy"
}

# If the cache directory $1 is usable, prints the path of the copy in it and exits.
try() {
    candidate=$1
    [ -n "$1" ] || return
    [ -d "$1" ] || mkdir -p -- "$1" || reject "cannot be created" || return
    [ -O "$1" ] || reject "owned by another user" || return
    is_trusted "$1" || reject "a link, or other users can write it or a parent" || return
    is_intact "$directory/$copy" || create_copy || return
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

# Prints why no directory was usable.
explain() {
    missing=
    for tool in chmod gzip id mkdir mktemp mv rm sha256sum stat tail tar touch; do
        command -v $tool >/dev/null || missing="$missing $tool"
    done
    if [ -n "$missing" ]; then
        printf %s "unpacking this file needs programs that are not installed:$missing"
    elif [ -n "$failure" ]; then
        printf %s "$failure"
    else
        printf %s "no directory to unpack into ($reasons); set SVCMESH_CACHE_DIR to one that only you can write, with 200 MB free"
    fi
}

# Prints the path of the copy to run, or else the reason why there is none. The arguments are those of svcmesh.
find_copy() {
    PATH=/usr/bin:/bin:$PATH program=$0 checksum=@SHA256@
    copy=svcmesh-${checksum%????????????????????????????????}
    failure= reasons= newline='
'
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
    explain
    exit 1
}

# The subshell keeps the variables and the umask above from reaching svcmesh.
if ! svcmesh_root=$(find_copy "$@" 2>/dev/null </dev/null); then
    printf '%s: %s\n' "${0##*/}" "$svcmesh_root" >&2
    exit 1
fi
. "$svcmesh_root/libexec/start.sh"
exit
