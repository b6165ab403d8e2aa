"""Deduplication of user events and queries (10.10, 10.11).

Both buffers are rings indexed by Lamport time. Messages older than the ring are rejected.
"""

from msgspec import Struct, field

from gossip.config import EVENT_BYTES_MAX
from gossip.serf import drops
from gossip.types import LamportTime
from gossip.wire.limits import EVENTS_PER_SLOT_MAX
from gossip.wire.messages import Query, UserEvent, UserEventEntry, UserEventSlot

EVENTS_BYTES_MAX = 4 * 1024 * 1024
"""Maximum total size of buffered events, all of which are sent in every push/pull."""


class DedupResult(Struct, frozen=True):
    """Whether an event or query is new, and the drop reason if it was rejected."""

    is_new: bool
    drop_reason: str | None = None
    """None for new messages, duplicates, and messages from before a join or restart."""


_NEW = DedupResult(True)
_DUPLICATE = DedupResult(False)


def _is_too_old(ltime: LamportTime, clock: LamportTime, slots: int) -> bool:
    return clock > slots and ltime < clock - slots


class _EventSlot(Struct):
    ltime: LamportTime
    entries: list[UserEventEntry] = field(default_factory=list)
    entries_bytes: int = 0


class EventBuffer:
    """The user events of the last `slots` Lamport times.

    Invariants: there are at most `slots` slots of at most 256 events each, and `EVENTS_BYTES_MAX`
    bytes in total. If a slot is evicted early, events up to its time are rejected as too old, so no
    event is delivered twice.
    """

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._ring: dict[int, _EventSlot] = {}
        self._bytes = 0
        self._ltime_min = self._evicted_before = LamportTime(0)
        self._as_slots: tuple[UserEventSlot, ...] | None = None
        """Cached result of `slots`, or None if the buffer has changed since."""

    def ignore_before(self, ltime: LamportTime) -> None:
        """Ignore events older than `ltime` from now on."""
        self._ltime_min = max(self._ltime_min, ltime)

    def record(self, event: UserEvent, *, clock: LamportTime) -> DedupResult:
        """Store a user event for deduplication, and return whether it is new or was rejected.

        `clock` is the event Lamport clock, which must already have witnessed the event's time.
        """
        if event.ltime < self._ltime_min:
            return _DUPLICATE
        if event.ltime < self._evicted_before or _is_too_old(event.ltime, clock, self._slots):
            return DedupResult(False, drops.EVENT_TOO_OLD)
        entry = UserEventEntry(event.name, event.payload)
        entry_bytes = len(event.name.encode(errors="surrogateescape")) + len(event.payload)
        if entry_bytes > EVENT_BYTES_MAX:
            return DedupResult(False, drops.EVENT_TOO_LARGE)
        index = event.ltime % self._slots
        slot = self._ring.get(index)
        if slot is None or slot.ltime != event.ltime:
            self._drop(index)
            slot = self._ring[index] = _EventSlot(event.ltime)
        elif entry in slot.entries:
            return _DUPLICATE
        elif len(slot.entries) >= EVENTS_PER_SLOT_MAX:
            return DedupResult(False, drops.EVENT_SLOT_FULL)
        self._as_slots = None
        slot.entries.append(entry)
        slot.entries_bytes += entry_bytes
        self._bytes += entry_bytes
        while self._bytes > EVENTS_BYTES_MAX:
            self._drop_oldest()
        return _NEW

    def slots(self) -> tuple[UserEventSlot, ...]:
        """Return all buffered events in push/pull format (10.8), cached until they change."""
        if self._as_slots is None:
            self._as_slots = tuple(
                UserEventSlot(slot.ltime, tuple(slot.entries))
                for _, slot in sorted(self._ring.items(), key=lambda item: item[0])
            )
        return self._as_slots

    def _drop_oldest(self) -> None:
        index = min(self._ring, key=lambda index: self._ring[index].ltime)
        self._evicted_before = LamportTime(self._ring[index].ltime + 1)
        self._drop(index)

    def _drop(self, index: int) -> None:
        slot = self._ring.pop(index, None)
        if slot is not None:
            self._as_slots = None
            self._bytes -= slot.entries_bytes


class _QuerySlot(Struct):
    ltime: LamportTime
    ids: set[int] = field(default_factory=set)


class QueryBuffer:
    """The query IDs of the last `slots` Lamport times, at most 256 per time."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._ring: dict[int, _QuerySlot] = {}
        self._ltime_min = LamportTime(0)

    def ignore_before(self, ltime: LamportTime) -> None:
        """Ignore queries older than `ltime` from now on."""
        self._ltime_min = max(self._ltime_min, ltime)

    def record(self, query: Query, *, clock: LamportTime) -> DedupResult:
        """Store a query's ID for deduplication, and return whether it is new or was rejected.

        `clock` is the query Lamport clock, which must already have witnessed the query's time.
        """
        if query.ltime < self._ltime_min:
            return _DUPLICATE
        if _is_too_old(query.ltime, clock, self._slots):
            return DedupResult(False, drops.QUERY_TOO_OLD)
        index = query.ltime % self._slots
        slot = self._ring.get(index)
        if slot is None or slot.ltime != query.ltime:
            slot = self._ring[index] = _QuerySlot(query.ltime)
        elif query.id in slot.ids:
            return _DUPLICATE
        elif len(slot.ids) >= EVENTS_PER_SLOT_MAX:
            return DedupResult(False, drops.QUERY_SLOT_FULL)
        slot.ids.add(query.id)
        return _NEW
