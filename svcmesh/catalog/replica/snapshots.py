"""Copies of node logs from which transfers of several pages are served. No I/O.

The receiver shows a transfer once it has reached the end of the sender's log. Without a snapshot,
a receiver that is slower than the writer would never get there.
"""

from typing import Final

from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Want
from svcmesh.lib.loop.bounded_dict import BoundedDict

SNAPSHOTS_MAX: Final = 32
"""A transfer whose snapshot was evicted continues with a new one."""


class Snapshots:
    """Snapshots by origin and last sequence number. They share their records with the live logs."""

    def __init__(self) -> None:
        self._logs: BoundedDict[tuple[Origin, int], Log] = BoundedDict(SNAPSHOTS_MAX)
        self._idle: set[tuple[Origin, int]] = set()

    def find(self, want: Want) -> Log | None:
        """Return the snapshot of the transfer that `want` continues, if it still exists."""
        log = self._logs.get((want.origin, want.head))
        return log if log is not None and want.full_floor in (None, log.floor) else None

    def keep(self, log: Log) -> None:
        """Take a snapshot of `log`, or keep the existing one for longer."""
        key = log.origin, log.through
        kept = self._logs.get(key)
        self._logs[key] = kept if kept is not None and kept.floor == log.floor else log.copy()
        self._idle.discard(key)

    def expire(self) -> None:
        """Drop the snapshots that were not used since the previous call."""
        for key in self._idle:
            self._logs.pop(key, None)
        self._idle = set(self._logs)
