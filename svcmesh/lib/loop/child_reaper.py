"""Terminates child processes when this process exits, even if it is killed.

A killed process cannot stop its children. A helper shell in its own process group therefore
receives their PIDs through a pipe, and terminates them when the kernel closes that pipe.
"""

import os
from contextlib import suppress
from typing import Final

SHELL: Final = "/bin/sh"

_GUARD: Final = """
trap '' HUP INT TERM
cd /
left=' '
while read -r target is_over; do
    case "$is_over$left" in
        over*" $target "*) left="${left%%" $target "*} ${left#*" $target "}" ;;
        ' '*) left="$left$target " ;;
    esac
done
send() { for target in $left; do kill "-$1" "$target" 2>/dev/null && is_left=yes; done; }
send TERM
for _ in 1 2 3 4 5; do
    is_left=; send 0
    [ "$is_left" ] || exit 0
    sleep 1
done
send KILL
"""
"""The helper's script. Remaining children get SIGTERM, and SIGKILL five seconds later."""

_pipe: int | None = None
"""The pipe to the helper shell: None before it is started, and -1 if it failed to start."""


def register_child(target: int) -> None:
    """Arrange for process `target` to be terminated when this process exits.

    As in kill(2), a negative ID is a process group. This has no effect on a host without a shell.
    """
    global _pipe
    if _pipe is None:
        _pipe = _start()
    _send_line(f"{target}\n")


def unregister_child(target: int) -> None:
    """Cancel `register_child` for a process that has exited or may outlive this one."""
    _send_line(f"{target} over\n")


def _send_line(line: str) -> None:
    if _pipe is not None:
        # Minimal containers have no shell. The agent still works there, without this cleanup.
        with suppress(OSError):
            os.write(_pipe, line.encode())


def _start() -> int:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    environment = {"PATH": os.defpath, "GUARD": _GUARD}
    command = [SHELL, "-c", 'eval "$GUARD"', "svcmesh-guard"]
    nowhere = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_WRONLY, 0) for fd in (1, 2)]
    files = [(os.POSIX_SPAWN_DUP2, reading, 0), *nowhere]
    try:
        # Not `setsid`, which Python builds for old C libraries, such as conda-forge's, lack.
        os.posix_spawn(SHELL, command, environment, file_actions=files, setpgroup=0)
    except OSError:
        os.close(writing)
        return -1
    finally:
        os.close(reading)
    return writing
