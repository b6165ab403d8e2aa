"""Storage for external records, grouped by writer, with one winning entry for each key.

The entry with the highest (clock, origin, sequence) wins a key, even if it is a tombstone. A
superseded entry is removed from its writer's `Log`, so only winners are stored.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from svcmesh.catalog.records import Body, NodeId
from svcmesh.catalog.replica.digest import item_value
from svcmesh.catalog.replica.entries import HASH_MASK, Entry, Origin, RecordKey
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.table import Table

VERSION_MASK = 2**63 - 1


class Stamp(NamedTuple):
    """The hybrid clock timestamp of a write, and the agent that made it."""

    clock: int
    writer: NodeId


class ExternalSpace:
    """The external records of all writers, stored in one shared table with a `Log` per writer."""

    def __init__(self) -> None:
        self.logs: dict[Origin, Log] = {}
        self.content_hash = 0
        """Sum of the hashes of all live records."""
        self.tombstones = 0
        """The number of tombstones of all writers."""
        self.size_bytes = 0
        """The total size of the live records' encoded bodies."""
        self.version_hash = 0
        """A 63-bit hash of the versions of all writers, as of their last `settle`."""
        self.unsettled: dict[Origin, None] = {}
        """Writers whose anti-entropy hash has changed since their last `settle`."""
        self._table = Table(is_external=True)
        self._holders: list[Log | None] = [None]
        """The log that each record belongs to, indexed by table row number."""
        self._versions: dict[Origin, int] = {}
        self._order: list[Origin] = []

    def __len__(self) -> int:
        """Return the number of keys, including those with a tombstone."""
        return len(self._table)

    def __contains__(self, key: RecordKey) -> bool:
        """Return whether `key` has a record or a tombstone."""
        return self._table.find(key) is not None

    def log(self, origin: Origin, *, floor: int = 0) -> Log:
        """Return the log of the external records that the agent `origin` wrote.

        If there is none yet, add an empty one. `floor` applies only to that new log: it is the
        sequence number up to which tombstones may have been purged.
        """
        log = self.logs.get(origin)
        if log is None:
            log = self.logs[origin] = Log(origin, floor=floor, table=self._table)
            insort(self._order, origin)
        return log

    @property
    def version(self) -> dict[Origin, int]:
        """For each writer, the sequence number up to which no record is missing, omitting zeros."""
        return {origin: log.through for origin, log in self.logs.items() if log.through}

    def winner(self, key: RecordKey) -> tuple[Entry, Origin] | None:
        """Return the current entry for `key` and its writer, or None."""
        number = self._table.find(key)
        if number is None:
            return None
        return self._table.entry(number), self._holder(number).origin

    def stamp(self, key: RecordKey) -> Stamp | None:
        """Return the timestamp and writer of the record or tombstone at `key`, or None."""
        number = self._table.find(key)
        if number is None:
            return None
        return Stamp(self._table.clocks[number], self._holder(number).origin.node_id)

    def has_tombstone(self, key: RecordKey) -> bool:
        number = self._table.find(key)
        # Ask `record` first, which does not encode a body.
        return (
            number is not None
            and self._table.record(number)[1] is None
            and self._table.entry(number).raw is None
        )

    def winners(self) -> Iterator[Entry]:
        """Iterate over the current entry of every key, including tombstones."""
        return map(self._table.entry, self._table)

    def live(self) -> Iterator[tuple[RecordKey, Body]]:
        """Iterate over a point-in-time view of the records, excluding tombstones."""
        return self._table.live()

    def origins_from(self, cursor: Origin | None) -> list[Origin]:
        """Return the writers in sorted order, starting at `cursor` (None for all)."""
        return self._order[0 if cursor is None else bisect_left(self._order, cursor) :]

    def put(self, log: Log, entry: Entry) -> Entry | None:
        """Store `entry` in its writer's `log` if it is newer than the current entry for its key.

        Return the entry that it replaced, or None if the key is new. If `entry` is not newer, or
        its sequence number is in use, change nothing and return `entry` itself.
        """
        table, number = self._table, self._table.find(entry.key)
        if number is not None:
            held = (table.clocks[number], self._holder(number).origin, table.seqs[number])
            if held >= (entry.clock, log.origin, entry.seq):
                return entry
        if log.has(entry.seq):
            return entry
        former = None if number is None else self._remove(number)
        before = log.hash
        number = log.add(entry)
        self.tombstones += entry.raw is None
        self.size_bytes += len(entry.raw or b"")
        self.content_hash = (self.content_hash + log.hash - before) & HASH_MASK
        if number == len(self._holders):
            self._holders.append(log)
        else:
            self._holders[number] = log
        return former

    def extend(self, log: Log, entries: Sequence[Entry]) -> bool:
        """Try to store entries with new keys in bulk, which is faster than `put`.

        Return False, changing nothing, if they must be stored one at a time.
        """
        before, tombstones, size_bytes = log.hash, log.tombstones, log.size_bytes
        numbers = log.extend(entries)
        if numbers is None:
            return False
        self.tombstones += log.tombstones - tombstones
        self.size_bytes += log.size_bytes - size_bytes
        self.content_hash = (self.content_hash + log.hash - before) & HASH_MASK
        self._holders += [log] * len(numbers)
        return True

    def remove(self, key: RecordKey) -> None:
        """Remove the entry for `key`, if any, without leaving a tombstone."""
        number = self._table.find(key)
        if number is not None:
            self._remove(number)

    def _remove(self, number: int) -> Entry:
        log = self._holder(number)
        before = log.hash
        entry = log.remove(number)
        self.tombstones -= entry.raw is None
        self.size_bytes -= len(entry.raw or b"")
        if entry.seq > log.through:
            self.unsettled[log.origin] = None
        self.content_hash = (self.content_hash + log.hash - before) & HASH_MASK
        return entry

    def _holder(self, number: int) -> Log:
        log = self._holders[number]
        assert log is not None
        return log

    def settle(self, log: Log) -> int:
        """Return the anti-entropy hash of one writer's records, and update `version_hash`."""
        value = item_value(log.origin, log.through, log.loose_hash)
        shift = value - self._versions.get(log.origin, 0)
        self.version_hash = (self.version_hash + shift) & VERSION_MASK
        self._versions[log.origin] = value
        return value

    def forget_deletes(
        self, *, before: float, keep_max: int, total_max: int, clock_max: float = inf
    ) -> list[tuple[Origin, RecordKey]]:
        """Purge tombstones received before `before`, and those over `keep_max` per writer.

        If more than `total_max` would remain, the writers with the most keep fewer. Return the
        writer and key of each purged tombstone. The limits of `Log.forget_deletes` apply.
        """
        if self.tombstones > total_max:
            counts = [log.tombstones for log in self.logs.values()]
            while sum(min(count, keep_max) for count in counts) > total_max:
                keep_max = keep_max * 3 // 4
        forgotten = [
            (log.origin, entry.key)
            for log in self.logs.values()
            if log.tombstones
            for entry in log.forget_deletes(before=before, keep_max=keep_max, clock_max=clock_max)
        ]
        self.tombstones -= len(forgotten)
        return forgotten
