"""Chooses the changes that overtake a writer's backlog, within a small budget of their own.

A change is *urgent* if it can change which instances a lookup returns. If all urgent changes fit in
the budget, they are sent together. Otherwise only *withdrawals* are: deregistrations, checks that
get worse, and lost tags. Any other subset could make an instance look healthier than it is.
"""

from collections.abc import Callable, Iterable
from heapq import nsmallest
from typing import Final, NamedTuple

from svcmesh.catalog.records import CheckRecord, HealthStatus, Kind, ServiceRecord, is_maintenance
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.send_budget import SendBudget

URGENT_PER_S: Final = 20
URGENT_BURST: Final = 200
"""The budget, in records."""
WITHDRAWN_MAX: Final = 65_536
"""The number of records whose withdrawals are counted."""


class _Rank(NamedTuple):
    """Sorts a single instance's withdrawal before those that a loop produces."""

    is_lost_tag: bool
    is_instance_unsent: bool
    earlier_withdrawals: int
    instance_seq: int


class UrgentChanges:
    """The urgent changes in one log that have not been sent.

    `find(key)` returns the record's current entry in that log, if any.
    """

    def __init__(self, find: Callable[[RecordKey], Entry | None], *, now: float) -> None:
        self._find = find
        self._budget = SendBudget.full(URGENT_PER_S, URGENT_BURST, now=now)
        self._waiting: dict[RecordKey, int] = {}
        """The sequence number of each record's last urgent change."""
        self._withdrawals: dict[RecordKey, _Rank] = {}
        """The subset of `_waiting` that may be sent alone."""
        self._withdrawn: BoundedDict[int, int] = BoundedDict(WITHDRAWN_MAX)
        """How often each record was withdrawn, by the hash of its key."""

    def note_write(self, entry: Entry, old: Entry | None, *, sent_through: int) -> None:
        """Handle a write that has replaced `old`. Peers have the log up to `sent_through`."""
        if not _is_urgent(entry, old):
            return
        key = entry.key
        self._waiting[key] = entry.seq
        if not _is_withdrawal(entry, old):
            self._withdrawals.pop(key, None)
            return
        instance = old
        if isinstance(entry.body, CheckRecord) and entry.body.service_id:
            instance = self._find(RecordKey(key.node, Kind.SERVICE, entry.body.service_id))
            if instance is None and old is None and not is_maintenance(key.id):
                instance = entry  # A registration writes its checks before its service.
        seq, count = 0 if instance is None else instance.seq, self._withdrawn.get(hash(key), 0)
        self._withdrawals[key] = _Rank(_loses_tag(entry, old), seq > sent_through, count, seq)
        self._withdrawn[hash(key)] = count + 1

    def note_sent(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if self._waiting.get(entry.key, 0) <= entry.seq:
                self._discard(entry.key)

    def note_sent_through(self, seq: int) -> None:
        """Also discard the changes that were only announced, or that another agent has replaced."""
        self._waiting = {key: one for key, one in self._waiting.items() if one > seq}
        self._withdrawals = {
            key: rank for key, rank in self._withdrawals.items() if key in self._waiting
        }

    def forget_counts(self) -> None:
        self._withdrawn.clear()

    def take(self, *, now: float) -> list[Entry]:
        """Remove and return the entries to send now, in sequence order."""
        if self._budget.free_at(now=now) > now:
            return []
        room = int(self._budget.tokens)
        if len(self._waiting) <= room:
            keys = list(self._waiting)
        else:
            keys = nsmallest(room, self._withdrawals, key=self._withdrawals.__getitem__)
        self._budget.spend(len(keys), now=now)
        for key in keys:
            self._discard(key)
        return sorted(filter(None, map(self._find, keys)), key=lambda entry: entry.seq)

    def _discard(self, key: RecordKey) -> None:
        self._waiting.pop(key, None)
        self._withdrawals.pop(key, None)


def _is_urgent(entry: Entry, old: Entry | None) -> bool:
    before, after = None if old is None else old.body, entry.body
    if before is None or after is None:
        return before is not after
    if isinstance(before, CheckRecord) and isinstance(after, CheckRecord):
        return before.status != after.status
    if entry.key.kind in (Kind.QUERY, Kind.ROUTING):
        return before != after
    return _loses_tag(entry, old)


def _is_withdrawal(entry: Entry, old: Entry | None) -> bool:
    if entry.raw is None:
        return entry.key.kind in (Kind.SERVICE, Kind.NODE)
    return severity(entry) > severity(old) or _loses_tag(entry, old)


def _loses_tag(entry: Entry, old: Entry | None) -> bool:
    """Return whether an instance of the local node loses a tag, as when its tag check fails.

    An external instance does not count: a receiver that lacks it would show it without its checks.
    """
    match entry.body, None if old is None else old.body:
        case ServiceRecord() as after, ServiceRecord() as before if not entry.key.node:
            return not set(after.tags).issuperset(before.tags)
        case _:
            return False


def severity(entry: Entry | None) -> int:
    """Return 2 for a critical check, 1 for another that is not passing, and otherwise 0."""
    check = None if entry is None else entry.body
    if not isinstance(check, CheckRecord) or check.status == HealthStatus.PASSING:
        return 0
    return 2 if check.status == HealthStatus.CRITICAL else 1
