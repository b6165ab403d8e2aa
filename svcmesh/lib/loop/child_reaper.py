"""Programs that end with this process, however that ends.

Whoever is killed cannot end what it has started. So a shell of a session of its own is told which
programs run for us, by a pipe that the kernel closes with our process.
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
"""What is left gets five seconds to end in order."""

_pipe: int | None = None
"""To the shell, once there is one; -1: it cannot be started."""


def guard(target: int) -> None:
    """Have a program ended when this process is gone. As for kill(2), a group is negative."""
    global _pipe
    if _pipe is None:
        _pipe = _start()
    _tell(f"{target}\n")


def release(target: int) -> None:
    """The program has ended, or may go on alone."""
    _tell(f"{target} over\n")


def _tell(line: str) -> None:
    if _pipe is not None:
        # Without a shell, as in the smallest containers, everything else works.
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
        os.posix_spawn(SHELL, command, environment, file_actions=files, setsid=True)
    except OSError:
        os.close(writing)
        return -1
    finally:
        os.close(reading)
    return writing
