"""Maintains this agent's lookup statistics, and tracks which rows the servers lack. No I/O."""

from collections.abc import Generator, Iterable
from enum import IntEnum
from typing import Final

from dnsserver.wire.records import NOERROR
from svcmesh.diagnostics.lookups.counts import FloodFilter, Key, LookupCounts, Protocol
from svcmesh.diagnostics.lookups.demand import failing_since_utc, lasting_departure, longest_pause_s
from svcmesh.diagnostics.lookups.names import LookupNames
from svcmesh.diagnostics.lookups.table import (
    EXISTING_ROWS_MAX,
    LookupTable,
    Result,
    Row,
    RowKey,
    Snapshot,
)

KEYS_PER_STEP: Final = 32
IDLE_S: Final = 300
"""A row that has not been used for this long is reported soon after its next lookup."""


class Change(IntEnum):
    """How a row has changed since it was last reported, in ascending order of urgency."""

    COUNTS = 0
    RESUMED = 1
    """The row was used after `IDLE_S`, or failed again. Its name would appear to be unused."""
    RESULT = 2
    """The row is new, or has a different result or service."""


def _outcome(row: Row) -> tuple[object, ...]:
    has_failed = row.departure and row.departure.has_failed
    return row.result, row.is_down, row.is_denied, row.service, has_failed


class LookupRecorder:
    """Turns the counted lookups into rows. It records nothing until `start` is called."""

    def __init__(self, names: LookupNames) -> None:
        self.counts = LookupCounts(
            FloodFilter(self._is_wanted, names.service_suffixes, self._known_services)
        )
        self.table = LookupTable()
        self.table_id = self.known_since_utc = 0
        self.version = 0
        """Increases whenever the result of `snapshot` changes."""
        self.changes: dict[RowKey, Change] = {}
        """The rows of `table` that have changed since the reporter removed them from here."""
        self.urgency = Change.COUNTS
        """The most urgent change since the reporter reset this."""
        self.has_dropped_reason = False
        """Whether a row has stopped being withdrawn since the caller reset this."""
        self._names = names
        self._has_dropped = False
        """Whether a lookup of a registered service was dropped since the last call of `record`."""

    def start(self, snapshot: Snapshot) -> None:
        """Start or continue to record, with the rows of `snapshot`."""
        self.table = LookupTable(snapshot.rows)
        self.table_id, self.known_since_utc = snapshot.table_id, snapshot.known_since_utc
        self.counts.is_enabled = True
        self.version += 1

    def stop(self) -> None:
        """Stop recording and delete all rows."""
        self.counts.is_enabled = self._has_dropped = False
        self.counts.take()
        self.table, self.changes = LookupTable(), {}
        self.version += 1

    def snapshot(self, rows: list[Row] | None = None) -> Snapshot:
        """Return a snapshot with `rows`, or with all rows. The rows are not copied."""
        return Snapshot(
            self.table_id, self.known_since_utc, [*self.table] if rows is None else rows
        )

    def record(self, *, now_utc: int) -> Generator[None]:
        """Move the lookups counted since the last call into `table`, and expire old rows.

        The generator yields regularly, so that the caller can let other tasks run.
        """
        counts, has_overflowed = self.counts.take()
        for expired in self.table.expire(now_utc=now_utc):
            self.changes.pop(expired, None)
        self._has_dropped |= has_overflowed
        newest_first: list[Row] = []
        existing = set[RowKey]()
        for number, (key, count) in enumerate(reversed(counts.items()), 1):
            if len(existing) > EXISTING_ROWS_MAX:
                # The rows of the remaining keys would be displaced immediately.
                self._has_dropped = True
                break
            if (row := self._names.row(key, count, now_utc)) is not None:
                newest_first.append(row)
                if row.has_existed:
                    existing.add(row.key)
            if not number % KEYS_PER_STEP:
                yield
        for number, row in enumerate(reversed(newest_first), 1):
            self._add(row)
            if not number % KEYS_PER_STEP:
                yield
        if self._has_dropped:
            self.known_since_utc, self._has_dropped = now_utc, False
            self.urgency = Change.RESULT
            self.version += 1

    def record_waiting(
        self, requests: Iterable[tuple[str, str]], *, now_utc: int
    ) -> Generator[None]:
        """Renew the rows of open HTTP requests that wait for a failing name, without counting them.

        Each request is given as its target and its client's address.
        """
        for target, client in requests:
            row = self._names.row((Protocol.HTTP, target, client, NOERROR), 0, now_utc)
            if row is not None and row.is_failing:
                self._add(row)
            yield

    def _add(self, row: Row) -> None:
        key, change = row.key, Change.RESULT
        old = self.table.get(key)
        row.failing_since_utc = failing_since_utc(old, row)
        if old is not None:
            row.count += old.count
            row.failed += old.failed
            row.first_utc, row.pause_s = old.first_utc, longest_pause_s(old, row)
            row.has_existed |= old.has_existed
            row.departure = row.departure or lasting_departure(old, row)
            self.has_dropped_reason |= old.is_withdrawn and not row.is_withdrawn
            # If a prepared query was deleted, keep the service that its clients were using.
            row.service = row.service or old.service
            if row.is_remote and row.has_existed and row.result is Result.UNKNOWN:
                # DNS responds alike for an unknown service and one without healthy instances. This
                # remote service has existed, so assume the latter.
                row.result = Result.EMPTY
            if _outcome(row) == _outcome(old):
                is_resumed = row.is_failing or row.last_utc - old.last_utc >= IDLE_S
                change = Change.RESUMED if is_resumed else Change.COUNTS
        if change >= self.changes.get(key, change):
            self.changes[key] = change
        if change > self.urgency:
            self.urgency = change
        if (dropped := self.table.put(key, row)) is not None:
            self.changes.pop(dropped.key, None)
            self._has_dropped = self._has_dropped or self._names.is_registered(dropped)
        self.version += 1

    def _is_wanted(self, key: Key) -> bool:
        """Return whether a key is for a name that exists or has existed, and so must be kept."""
        if (row := self._names.row(key, 1, 0)) is None:
            return False
        old = self.table.get(row.key)
        if row.has_existed or (old is not None and old.has_existed):
            return True
        # Without a catalog, any name may be that of a registered service.
        self._has_dropped |= self._names.is_registered(row) or not self._names.is_ready
        return False

    def _known_services(self) -> set[bytes]:
        """Return the services and tags that exist or have existed, as DNS labels."""
        self._has_dropped |= not self._names.is_ready
        names = self._names.all_tags().union(self._names.all())
        for row in self.table:
            if row.has_existed:
                # A row's name starts with its tag, if it has one.
                names.update((row.service, row.name.partition(".")[0]))
        return {name.lower().encode(errors="replace") for name in names}
