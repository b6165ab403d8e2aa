"""A virtual clock that runs scheduled callbacks in time order, without waiting.

Callbacks due at the same time run in scheduling order, so a seed always gives the same history.

Future callbacks are stored unsorted in time slots, and a slot is sorted when it is reached. Most
timeouts are canceled before then, and a burst of millions of packets is sorted in parts.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from operator import itemgetter
from typing import Any, Final

SLOT_S: Final = 1 / 16
"""A power of two, so that floating-point rounding cannot put a time in the wrong slot."""

Posting = list[Any]
"""A scheduled callback: [time, sequence number, action (None if canceled), arguments].

The arguments are stored separately because a closure per packet would cost more than the heap.
"""

_INSTANT: Final = itemgetter(0)


def cancel(entry: Posting) -> None:
    """Cancel a scheduled callback. This has no effect if it has already run."""
    entry[2] = None


class VirtualClock:
    """Simulated time in seconds, advanced by running scheduled callbacks.

    Invariants: `now` never decreases between slots; callbacks due before `_horizon` are in `_due`
    or `_added`, and all others are in later slots.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.slot_s = SLOT_S
        """Must be a power of two. It can be changed while nothing is scheduled."""
        self._horizon = 0.0
        self._due: list[Posting] = []
        """The remaining callbacks of the current slot, latest first."""
        self._added: list[Posting] = []
        """A heap of the callbacks added to the current slot after it was sorted."""
        self._later: dict[int, list[Posting]] = {}
        self._slots: list[int] = []
        """A heap of the keys of `_later`."""
        self._order = count()
        self.arrange: Callable[[list[Posting]], list[Posting]] = lambda due: due
        """A hook that can reorder a slot's time-sorted callbacks (see `bursts.py`)."""

    def post(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> Posting:  # noqa: ANN401  # passed through to `action`
        """Schedule `action(*arguments)` for `delay_s` >= 0 seconds from now; see `cancel`."""
        return self.enter(self.now + delay_s, action, arguments)

    def post_at(self, when: float, action: Callable[..., None], *arguments: Any) -> Posting:  # noqa: ANN401  # as above
        """Schedule `action(*arguments)` at time `when`, or now if that is in the past."""
        return self.enter(max(when, self.now), action, arguments)

    def enter(self, at: float, action: Callable[..., None], arguments: tuple[Any, ...]) -> Posting:
        """Schedule `action(*arguments)` at time `at`, which must be finite and not past.

        This is the fast path, used for every packet and timer. Pass the result to `cancel` to
        cancel it.
        """
        entry = [at, next(self._order), action, arguments]
        if at < self._horizon:
            heappush(self._added, entry)
        else:
            number = int(at / self.slot_s)
            slot = self._later.get(number)
            if slot is None:
                slot = self._later[number] = []
                heappush(self._slots, number)
            slot.append(entry)
        return entry

    def run_until(self, end: float) -> None:
        """Run all callbacks due up to and including `end`, then advance `now` to `end`."""
        due, added = self._due, self._added
        while due or added or self._open_slot(end):
            is_next_added = added and (not due or added[0] < due[-1])
            entry = heappop(added) if is_next_added else due.pop()
            at, _, action, arguments = entry
            if at > end:
                heappush(added, entry)
                break
            if action is not None:
                self.now = at
                action(*arguments)
        self.now = max(self.now, end)

    def run_for(self, duration_s: float) -> None:
        """Run the next `duration_s` seconds."""
        self.run_until(self.now + duration_s)

    def _open_slot(self, end: float) -> bool:
        """Load the next non-empty slot that starts by `end`. Return False if there is none."""
        while self._slots and self._slots[0] * self.slot_s <= end:
            slot = heappop(self._slots)
            self._horizon = (slot + 1) * self.slot_s
            due = [entry for entry in self._later.pop(slot) if entry[2] is not None]
            if due:
                # The sort is stable, so callbacks with equal times stay in scheduling order.
                due.sort(key=_INSTANT)
                self._due += reversed(self.arrange(due) if self._horizon <= end else due)
                return True
        return False
