"""Programs that a command runs for its user: how they are called, and how their failures read."""

import os
import signal
from collections.abc import Sequence
from typing import Final

from svcmesh.lib.golang.formats import os_reason

GRACE_S: Final = 5.0
"""Between the request to end and the end of a child."""

ENDING_SIGNALS: Final = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGTERM,
)
"""They would end a command at once, and leave its child to `lib/loop/child_reaper.py`."""


def child_command(args: Sequence[str], *, by_shell: bool) -> list[str]:
    """What to start: the arguments themselves, or the user's shell with them as one line."""
    return [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(args)] if by_shell else [*args]


def start_failure(command: Sequence[str], error: OSError) -> str:
    """Why a program was not started."""
    is_missing = isinstance(error, FileNotFoundError)
    why = "executable file not found in $PATH" if is_missing else os_reason(error)
    return f'Error starting handler: exec: "{command[0]}": {why}'


def how_ended(status: int) -> str:
    """How a program has failed, by its return code."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {(signal.strsignal(-status) or str(-status)).lower()}"
