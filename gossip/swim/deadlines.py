"""Timers for the SWIM and Serf state machines.

The I/O driver sees only the earliest deadline, and arms a single timer for it.
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from math import inf

Action = Callable[[float], None]


class Deadline:
    """A reusable timer, scheduled with `Deadlines.arm`."""

    __slots__ = ("action", "at", "number")

    def __init__(self) -> None:
        self.at = inf
        self.action: Action | None = None
        self.number = 0
        """Sequence number of the latest `arm` call, or 0 if not armed.

        Heap entries with a different number are stale.
        """

    @property
    def is_armed(self) -> bool:
        return self.number > 0


class Deadlines:
    """A heap of timers. Timers due at the same time run in the order they were armed.

    Stale entries are purged once they outnumber live ones, so the heap stays proportional to the
    number of armed timers. Invariant: the top of the heap is never stale.
    """

    def __init__(self) -> None:
        self.next_at = inf
        """The earliest deadline, or infinity if no timer is armed.

        Cached because it is read after every input, far more often than it changes.
        """
        self._heap: list[tuple[float, int, Deadline]] = []
        self._order = count(1)
        self._stale_count = 0

    def __len__(self) -> int:
        """Return the number of heap entries, including stale ones not yet purged."""
        return len(self._heap)

    def call_at(self, at: float, action: Action) -> Deadline:
        """Schedule `action(now)` for the first `run_due` call at or after `at`."""
        deadline = Deadline()
        self.arm(deadline, at, action)
        return deadline

    def arm(self, deadline: Deadline, at: float, action: Action) -> None:
        """Schedule `action(now)` on `deadline` for time `at`, replacing any earlier schedule."""
        heap = self._heap
        before, number = deadline.number, next(self._order)
        deadline.at, deadline.action, deadline.number = at, action, number
        if before and heap[0][1] == before:
            # Fast path for rearming the earliest timer, as happens when an ack arrives.
            heapreplace(heap, (at, number, deadline))
            self._find_next()
            return
        heappush(heap, (at, number, deadline))
        if at < self.next_at:
            self.next_at = at
        if before:
            self._count_stale()

    def cancel(self, deadline: Deadline) -> None:
        """Cancel a timer. Do nothing if it has already run or been canceled."""
        if deadline.number:
            deadline.action, deadline.number = None, 0
            self._count_stale()
            self._find_next()

    def run_due(self, now: float) -> None:
        """Run all timers due by `now`, including any that those timers schedule."""
        while self.next_at <= now:
            deadline = heappop(self._heap)[2]
            action = deadline.action
            deadline.action, deadline.number = None, 0
            self._find_next()
            assert action is not None
            action(now)

    def _count_stale(self) -> None:
        self._stale_count += 1
        if self._stale_count > 64 and self._stale_count * 2 > len(self._heap):
            self._heap = [entry for entry in self._heap if entry[1] == entry[2].number]
            heapify(self._heap)
            self._stale_count = 0

    def _find_next(self) -> None:
        heap = self._heap
        while heap:
            at, number, deadline = heap[0]
            if number == deadline.number:
                self.next_at = at
                return
            heappop(heap)
            self._stale_count -= 1
        self.next_at = inf
