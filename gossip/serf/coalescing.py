"""User event coalescing: delivers only the latest of a burst of events with one name (10.10).

It applies only to events that the sender marked as coalescable, and affects local delivery only.
"""

from collections.abc import Callable

from gossip.serf.events import UserEventReceived
from gossip.swim.deadlines import Deadline, Deadlines

NAMES_MAX = 1024
"""Maximum distinct event names buffered. One more flushes the buffer."""


class EventCoalescer:
    """Buffers events until none has arrived for `quiet_s`, or `period_s` after the first.

    Invariant: a flush timer is armed while any event is buffered.
    """

    def __init__(
        self,
        *,
        period_s: float,
        quiet_s: float,
        deadlines: Deadlines,
        emit: Callable[[UserEventReceived], None],
    ) -> None:
        self._period_s, self._quiet_s = period_s, quiet_s
        self._deadlines, self._emit = deadlines, emit
        self._held: dict[str, list[UserEventReceived]] = {}
        """For each name, all buffered events with the highest Lamport time."""
        self._ends_at = 0.0
        self._end: Deadline | None = None

    def add(self, event: UserEventReceived, *, now: float) -> None:
        """Buffer a coalescable event and reschedule the flush."""
        if not self._held:
            self._ends_at = now + self._period_s
        held = self._held.get(event.name)
        if held is None or held[0].ltime < event.ltime:
            self._held[event.name] = [event]
        elif held[0].ltime == event.ltime:
            held.append(event)
        if len(self._held) > NAMES_MAX:
            self._flush(now)
            return
        if self._end is not None:
            self._deadlines.cancel(self._end)
        self._end = self._deadlines.call_at(min(now + self._quiet_s, self._ends_at), self._flush)

    def _flush(self, _now: float) -> None:
        if self._end is not None:
            self._deadlines.cancel(self._end)
            self._end = None
        held, self._held = self._held, {}
        for events in held.values():
            for event in events:
                self._emit(event)
