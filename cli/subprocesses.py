"""Helpers for commands that run a user's program as a child process."""

import os
import signal
import sys
from collections.abc import Sequence
from typing import Final

from svcmesh.lib.golang.formats import os_reason

GRACE_S: Final = 5.0
"""Time between SIGTERM and SIGKILL when terminating a child."""


def terminating_signals() -> list[signal.Signals]:
    """Return the signals that would kill this process. Commands handle them to stop their child."""
    names = ["SIGINT", "SIGTERM"]
    if sys.platform != "win32":
        names += ["SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM"]
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # `nohup` ignores it.
            names.append("SIGHUP")
    return [signal.Signals[name] for name in names]


def child_command(args: Sequence[str], *, by_shell: bool) -> list[str]:
    """Return the child's argv: `args` itself or, with `by_shell`, `$SHELL -c` and joined args."""
    return [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(args)] if by_shell else [*args]


def start_failure(command: Sequence[str], error: OSError) -> str:
    """Return the error message for a child process that could not be started."""
    is_missing = isinstance(error, FileNotFoundError)
    reason = "executable file not found in $PATH" if is_missing else os_reason(error)
    return f'Error starting handler: exec: "{command[0]}": {reason}'


def describe_exit(status: int) -> str:
    """Format a return code as Go does: `exit status 1` or `signal: killed`."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {(signal.strsignal(-status) or str(-status)).lower()}"
