"""Stops a child process together with its descendants."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

POLL_S: Final = 0.05
STAT_BYTES_MAX: Final = 4096


def stop_processes(target: int, *, grace_s: float) -> Iterator[float]:
    """Send SIGTERM to `target`, and SIGKILL once all its processes are gone or `grace_s` is over.

    As in kill(2), a negative `target` is a process group. Its leader is often a shell, which exits
    long before the job that it started. If `grace_s` is 0, only SIGKILL is sent.

    The caller must sleep for each yielded number of seconds, in its thread or its event loop.
    """
    ends_at = time.monotonic() + grace_s
    try:
        if grace_s:
            _send(target, signal.SIGTERM)
        while (left_s := ends_at - time.monotonic()) > 0 and _is_running(target):
            yield min(left_s, POLL_S)
    finally:
        _send(target, signal.SIGKILL)


def _send(target: int, number: int) -> bool:
    """Send a signal. Return False if `target` has no processes."""
    try:
        # Processes of other users cause EPERM, and so do zombies on macOS.
        with suppress(PermissionError):
            os.kill(target, number)
    except ProcessLookupError:
        return False
    return True


def _is_running(target: int) -> bool:
    # Orphans stay in their group as zombies, for good if PID 1 of a container does not reap them.
    return _send(target, 0) and set(_states(-target)) != {b"Z"}


def _states(group: int) -> Iterator[bytes]:
    """Yield the state of each process in `group`, such as `Z` for a zombie. This needs Linux."""
    with suppress(OSError):
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with suppress(OSError, IndexError):
                if os.getpgid(int(pid)) == group:
                    with open(f"/proc/{pid}/stat", "rb") as stat:
                        yield stat.read(STAT_BYTES_MAX).rpartition(b")")[2].split()[0]
