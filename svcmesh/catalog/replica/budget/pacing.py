"""Broadcasts the writes in one log within its budget.

A *batch* has all writes that were waiting when it was packed. Within the budget, it leaves at once.
Without broadcasts left, a batch starts only every `TICK_S`. Without bytes left, it is still packed
at once, but sent a few pages in each tick. Packing it gradually would never reach the end of a log
that a loop keeps rewriting, and receivers would never get a state that the writer had.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import count
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from svcmesh.catalog.replica.broadcast import (
    ENVELOPE_BYTES,
    RELAYED_BYTES_MAX,
    RUMORS_MAX,
    BroadcastMode,
    OutgoingLog,
)
from svcmesh.catalog.replica.budget.busiest import BusiestTracker
from svcmesh.catalog.replica.budget.early_checks import EarlyChecks
from svcmesh.catalog.replica.budget.limits import BROADCASTS_PER_S, HOT_RECORDS_MAX, WriteBudget
from svcmesh.catalog.replica.budget.urgent import UrgentChanges
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.external.short_copies import ShortCopies
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Busiest, Delay, Page, Pages, Summaries
from svcmesh.lib.loop.streak import Streak

TICK_S: Final = 1 / BROADCASTS_PER_S
NOTICE_S: Final = 0.5
"""A delayed log that has sent no page for this long sends an empty one, for its `Delay`."""
DELAYED_S: Final = 1.0
"""A log counts as delayed for this long after a write last had to wait."""
EXEMPT_RECORDS_MAX: Final = 3 * HOT_RECORDS_MAX
"""The largest backlog that leaves at once for the sake of a write that belongs to no loop."""

Rumor = Pages | Summaries


class _Packed(NamedTuple):
    """A message, with the number and size of the records that it carries or announces."""

    rumor: Rumor
    records: int
    size_bytes: int


class PacedLog:
    """The unsent writes in one of this agent's logs, which `log()` returns after the first."""

    def __init__(
        self, config: ReplicaConfig, log: Callable[[], Log], *, is_external: bool, now: float
    ) -> None:
        self.copies = ShortCopies()
        self.sent_through = 0
        """The sequence number at the end of the last batch that was sent completely."""
        self.is_limited = True
        """False once the agent is stopping."""
        self._config, self._log, self._is_external = config, log, is_external
        self._out = OutgoingLog(is_external=is_external)
        self._written_through = 0
        self._budget = WriteBudget(now=now)
        self._urgent = UrgentChanges(self._find, now=now)
        self._early_checks = EarlyChecks(self._find)
        self._busiest = BusiestTracker()
        self._delays = Streak(pause_s=DELAYED_S)
        self._queue: deque[_Packed] = deque()
        self._queued_records = self._queued_bytes = self._queued_bytes_max = 0
        self._is_packing = False
        self._overtaken: list[Entry] = []
        """The urgent changes of the last tick. Anti-entropy is paused, so they are sent twice."""
        self._numbers = count()
        self._tick_at = self._overtake_at = self._notice_at = -inf

    @property
    def has_unsent(self) -> bool:
        return self.sent_through < self._written_through

    def is_delayed(self, *, now: float) -> bool:
        return self._delays.is_active(now=now)

    def note_write(self, entry: Entry, old: Entry | None, *, now: float) -> None:
        """Handle a write that has replaced the entry `old`, which may be another agent's."""
        if not self.has_unsent:
            self._overtake_at = now + TICK_S
            if now > self._tick_at + DELAYED_S:
                self._urgent.forget_counts()
        self._written_through = entry.seq
        self._budget.note_write(self._log(), entry, now=now)
        self._urgent.note_write(entry, old, sent_through=self.sent_through)
        self._busiest.note_write(entry, old, now=now)
        if self._is_external:
            self._early_checks.note_write(entry, old)

    def schedule(self, *, now: float) -> float:
        """Return when `take` is due, or infinity, and record whether that is a delay."""
        if not self.has_unsent:
            return inf
        if self._is_packing or self._may_send(now):
            return now
        self._delays.note(now=now)
        self._busiest.note_delay(now=now)
        return max(now, self._tick_at)

    def skip(self, *, now: float) -> None:
        """Mark all writes as sent, because there are no peers."""
        if self.has_unsent:
            self._out.skip(self._log())
            self.copies, self._is_packing = ShortCopies(), False
            self._queue.clear()
            self._early_checks.clear()
            self._queued_records = self._queued_bytes = 0
            self._finish_batch(now)

    def take(self, mode: BroadcastMode, *, now: float) -> tuple[list[Rumor], int]:
        """Return a bounded number of messages to broadcast now, and the number of their records."""
        if self.schedule(now=now) > now:
            return [], 0
        starts_batch = not self._queue and self._may_send(now)
        if starts_batch or self._is_packing or self._is_exempt:
            self._pack(mode)
        sent = self._dequeue(now)
        self._tick_at = now + TICK_S
        before = self.sent_through
        if not (self._queue or self._is_packing):
            self._finish_batch(now)
        rumors = [*self._overtake(now), *(one.rumor for one in sent)]
        if self.is_delayed(now=now):
            rumors = self._with_delays(rumors, before, now)
        return rumors, sum(one.records for one in sent)

    # -- batches ----------------------------------------------------------------------------

    @property
    def _is_exempt(self) -> bool:
        """Whether the whole backlog may leave, regardless of its bytes."""
        is_small = self._queued_records <= EXEMPT_RECORDS_MAX
        return not self.is_limited or (self._budget.has_exempt_write and is_small)

    def _may_send(self, now: float) -> bool:
        if not self.is_limited:
            return True
        if not (self._is_exempt or self._budget.has_bytes(now=now)):
            return False
        return now >= self._tick_at or (not self._queue and self._budget.has_broadcasts(now=now))

    def _pack(self, mode: BroadcastMode) -> None:
        log, out = self._log(), self._out
        announced_bytes = out.announced_bytes
        rumors, records = out.take_rumors(log, self._config, mode)
        room_bytes = self._config.datagram_bytes_max - ENVELOPE_BYTES
        copies = self.copies.take_pages(log, through=out.sent_through, bytes_max=room_bytes)
        copied = {page.entries[0].key for page in copies}
        for page in copies:
            self._enqueue(_Packed(Pages((page,), is_answer=False), 0, 0))
        for rumor in rumors:
            if isinstance(rumor, Summaries):
                self._enqueue(_Packed(rumor, records, out.announced_bytes - announced_bytes))
                continue
            self._enqueue_checks_for(rumor.pages[0], copied)
            entries = rumor.pages[0].entries
            self._enqueue(_Packed(rumor, len(entries), sum(one.size_bytes for one in entries)))
            records -= len(entries)
        self._is_packing = out.has_unsent(log)
        if not self._is_packing:
            self._early_checks.clear()

    def _enqueue_checks_for(self, page: Page, copied: set[RecordKey]) -> None:
        """Queue the later checks that `page` needs, except those whose short copies are queued."""
        checks = (one for one in self._early_checks.take(page) if one.key not in copied)
        for rumor in self._one_page_each(map(self.copies.shortest, checks)):
            self._enqueue(_Packed(rumor, 0, rumor.pages[0].entries[0].size_bytes))

    def _enqueue(self, packed: _Packed) -> None:
        self._queue.append(packed)
        self._queued_records += packed.records
        self._queued_bytes += packed.size_bytes
        self._queued_bytes_max = max(self._queued_bytes_max, self._queued_bytes)

    def _dequeue(self, now: float) -> list[_Packed]:
        sent: list[_Packed] = []
        # One step of packing can add a short copy for each record.
        while self._queue and len(sent) < 4 * RUMORS_MAX:
            packed = self._queue[0]
            if self._budget.has_bytes(now=now):
                backlog_bytes = self._queued_bytes_max
                self._budget.spend_bytes(packed.size_bytes, backlog_bytes=backlog_bytes, now=now)
            elif not self._is_exempt:
                break
            sent.append(self._queue.popleft())
            self._queued_records -= packed.records
            self._queued_bytes -= packed.size_bytes
            if isinstance(packed.rumor, Pages):
                self._urgent.note_sent(packed.rumor.pages[0].entries)
        return sent

    def _finish_batch(self, now: float) -> None:
        self.sent_through, self._queued_bytes_max = self._out.sent_through, 0
        self._urgent.note_sent_through(self.sent_through)
        if not self.has_unsent:
            self._overtaken = []
            self._budget.spend_broadcast(now=now)

    # -- pages outside the batch ------------------------------------------------------------

    def _find(self, key: RecordKey) -> Entry | None:
        log = self._log()
        entry = log.get(key)
        # The logs of external records share one table, so the entry may be another writer's.
        is_own = entry is not None and log.page(entry.seq - 1, 0)[0] == [entry]
        return entry if is_own else None

    def _overtake(self, now: float) -> list[Pages]:
        if not self.has_unsent or now < self._overtake_at:
            return []
        self._overtake_at = now + TICK_S
        repeated = self._overtaken if self.is_delayed(now=now) else []
        self._overtaken = [self.copies.shortest(entry) for entry in self._urgent.take(now=now)]
        return self._one_page_each([*repeated, *self._overtaken])

    def _one_page_each(self, entries: Iterable[Entry]) -> list[Pages]:
        return [
            Pages((self._page(entry.seq - 1, entry),), is_answer=False)
            for entry in entries
            if entry.size_bytes <= RELAYED_BYTES_MAX
        ]

    def _with_delays(self, rumors: list[Rumor], sent_before: int, now: float) -> list[Rumor]:
        """Add a `Delay` to each page, and an empty page if the others do not say enough."""
        pages = [rumor.pages[0] for rumor in rumors if isinstance(rumor, Pages)]
        announcements = [rumor for rumor in rumors if isinstance(rumor, Summaries)]
        busiest = self._busiest.take_report(now=now)
        if busiest or announcements or (not pages and now >= self._notice_at):
            pages.append(self._page(self.sent_through))
        if not pages:
            return []
        self._notice_at = now + NOTICE_S
        # Only the last page completes the batch.
        marked = [self._marked(page, sent_before, None) for page in pages[:-1]]
        return [*marked, self._marked(pages[-1], self.sent_through, busiest), *announcements]

    def _marked(self, page: Page, sent_through: int, busiest: Busiest | None) -> Pages:
        delay = Delay(next(self._numbers), sent_through, busiest)
        return Pages((replace(page, delay=delay),), is_answer=False)

    def _page(self, after: int, *entries: Entry) -> Page:
        log, through = self._log(), after + len(entries)
        return Page(
            self._is_external, log.origin, log.base, log.floor, after, through, False, entries
        )
