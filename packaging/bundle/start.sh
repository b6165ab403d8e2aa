# Replaces a launcher with the interpreter of the bundle in $svcmesh_root. Both launchers source this file.

case ${0##*/} in
consul) svcmesh_name=consul ;;
*) svcmesh_name=svcmesh ;;
esac

# The shell adds variables to the environment, and drops those with names such as `app.mode`. Pass a copy of the
# original, which svcmesh_cli.bundle restores for child processes. Linux limits a variable to 128 KiB.
export SVCMESH_CALLER_ENVIRONMENT=
{ SVCMESH_CALLER_ENVIRONMENT=$(PATH=/usr/bin:/bin:$PATH base64); } 2>/dev/null </proc/self/environ
[ ${#SVCMESH_CALLER_ENVIRONMENT} -lt 131000 ] || SVCMESH_CALLER_ENVIRONMENT=

# -I makes Python ignore the working directory, the user's packages and all of its variables except this one.
unset PYTHONEXECUTABLE
set -- "$svcmesh_root/libexec/$svcmesh_name" -I -B -m svcmesh_cli.bundle "$0" "$@"
# Keep the stop signals pending until Python can handle them. BusyBox and older coreutils lack this option.
if [ $$ = 1 ] && env --block-signal=TERM true 2>/dev/null; then
    exec env --block-signal=INT,TERM "$@"
fi
exec "$@"
