"""Stops a child process together with its descendants."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

POLL_S: Final = 0.05
STAT_BYTES_MAX: Final = 4096


class _Process(NamedTuple):
    pid: int
    state: bytes
    parent: int
    group: int
    session: int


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


def kill_session(leader: int) -> None:
    """Kill the processes in the session of `leader`, and all their descendants. Blocks.

    `timeout` starts a new process group, and `su` a new session. Finding those needs Linux.
    """
    found: list[_Process] = []
    children: dict[int, list[_Process]] = {}
    for process in filter(None, map(_read_process, _pids())):
        if process.session == leader:
            found.append(process)
        else:
            children.setdefault(process.parent, []).append(process)
    # The leader goes first, so that a shell does not continue with its next command.
    _send(-leader, signal.SIGKILL)
    while found:
        process = found.pop()
        # Its group includes the children that it has started since the search.
        _send(-process.group, signal.SIGKILL)
        found += children.pop(process.pid, ())


def descendant_groups(leader: int) -> set[int]:
    """Return the process groups that descendants of the group `leader` have created in its session.

    `leader` must also lead the session. Daemons are omitted, because they have their own session,
    or their parent has exited. The result is empty on systems other than Linux.
    """
    processes = filter(None, map(_read_process, _pids()))
    session = [process for process in processes if process.session == leader]
    family = {process.pid for process in session if process.group == leader}
    while children := {process.pid for process in session if process.parent in family} - family:
        family |= children
    return {process.group for process in session if process.pid in family} - {leader}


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
    for pid in _pids():
        with suppress(OSError):
            if os.getpgid(pid) == group and (process := _read_process(pid)):
                yield process.state


def _pids() -> list[int]:
    """Return the IDs of all processes, or none without a `/proc` of this PID namespace."""
    with suppress(OSError):
        if os.readlink("/proc/self") == str(os.getpid()):
            return [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    return []


def _read_process(pid: int) -> _Process | None:
    with suppress(OSError, ValueError), open(f"/proc/{pid}/stat", "rb") as stat:
        state, parent, group, session = stat.read(STAT_BYTES_MAX).rpartition(b")")[2].split()[:4]
        # An exiting process can report group 0 or -1, which mean something else to kill(2).
        if int(group) > 0:
            return _Process(pid, state, int(parent), int(group), int(session))
    return None
