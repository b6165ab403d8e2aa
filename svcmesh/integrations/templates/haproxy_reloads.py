"""Tracks which changes a new HAProxy process has missed. This module does no I/O.

A change through the admin socket reaches only the process that has the socket. A process that is
still loading may have read an older file, and HAProxy ignores a reload signal during that time. Any
program can start such a process, so each one is judged by its own start time:

| the new process started                | it gets                                               |
|----------------------------------------|-------------------------------------------------------|
| before a change that needed a reload   | another reload                                        |
| before other changes                   | those changes at once, and again after `TAKEOVER_S`   |
| after the last change                  | nothing                                               |

`haproxy.py` finds the processes and sends the commands.
"""

from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.integrations.templates.haproxy_config import HaproxyError, Server

LOAD_S_MAX: Final = 600.0
"""How long after its start a new HAProxy process may take over the socket."""
TAKEOVER_S: Final = 2.0
"""How long after that the old process may still accept commands, and the master ignore a reload."""


class ServerChange(Struct, frozen=True):
    """The latest change to a server."""

    at_utc: float
    """A time at which the file already had the change."""
    server: Server
    is_removal: bool
    obstacle: str
    """The setting that rules out adding the server at run time, or ""."""


class ReloadTracker:
    """The recent changes to one configuration file, and the process that has the socket.

    `now` is monotonic seconds. HAProxy reports its start by the wall clock, so changes use it too.
    """

    def __init__(self) -> None:
        self._changes: dict[str, ServerChange] = {}
        """The changes that a process may lack, by `BACKEND/NAME`."""
        self._reload_needed_utc: float | None = None
        """The time of the last change that needed a reload, until a later process has started."""
        self._watch_until_at = -inf
        self._started_utc = self._previous_started_utc = 0.0
        """The starts of the last two processes, which identify them. 0 stands for none."""
        self._is_repeat_due = False
        self._settled_at = inf
        """When the latest takeover is over. Infinite once that has been acted on."""

    def is_watching(self, *, now: float) -> bool:
        """Return whether a process that lacks a change may still take over."""
        has_changes = bool(self._changes) or self._reload_needed_utc is not None
        return has_changes and now < self._watch_until_at

    def note_change(self, name: str, change: ServerChange, *, now: float) -> None:
        """Record a change that is sent through the socket."""
        earlier = self._changes.get(name)
        if earlier is not None and earlier.server.options != change.server.options:
            # The socket cannot change the options in a process that still has the earlier server.
            self._reload_needed_utc = max(earlier.at_utc, self._reload_needed_utc or 0)
        self._changes[name] = change
        self._watch_until_at = now + LOAD_S_MAX

    def note_reload_needed(self, *, now_utc: float) -> None:
        """Record that only a process that starts from now on can match the file."""
        self._reload_needed_utc = now_utc
        self._changes.clear()

    def begin_reload(self, *, now: float) -> float:
        """Give up on the current process. Return the seconds until it will accept a reload."""
        is_taking_over = self._previous_started_utc > 0 and now < self._settled_at < inf
        wait_s = self._settled_at - now if is_taking_over else 0.0
        self._is_repeat_due, self._settled_at = False, inf
        self._watch_until_at = now + LOAD_S_MAX
        return wait_s

    def note_process(self, started_utc: float, *, now: float, now_utc: float) -> bool:
        """Record the start of the process that has answered, and return whether it is new."""
        oldest_utc = max(started_utc, now_utc - LOAD_S_MAX)
        self._changes = {
            name: change for name, change in self._changes.items() if change.at_utc > oldest_utc
        }
        if self._reload_needed_utc is not None:
            # If the clock was set back, every new process would otherwise seem too old.
            needed_utc = min(self._reload_needed_utc, now_utc)
            self._reload_needed_utc = needed_utc if started_utc < needed_utc else None
        # During a takeover, both processes answer. The clock may have been set back between them.
        if started_utc in (self._started_utc, self._previous_started_utc):
            return False
        self._previous_started_utc, self._started_utc = self._started_utc, started_utc
        self._is_repeat_due, self._settled_at = True, now + TAKEOVER_S
        return True

    def take_missed_changes(self, *, now: float) -> list[tuple[str, ServerChange]]:
        """Return the changes to repeat now. Removals are last, so that no backend becomes empty.

        Raises:
            HaproxyError: A new process needs another reload.
        """
        if now >= self._settled_at:
            self._settled_at = inf
        elif not self._is_repeat_due:
            return []
        self._is_repeat_due = False
        if self._reload_needed_utc is not None:
            raise HaproxyError("its new process started before the file was written")
        return sorted(self._changes.items(), key=lambda item: item[1].is_removal)
