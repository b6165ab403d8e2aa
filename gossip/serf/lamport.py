"""Lamport clocks: the logical order of intents, events and queries (10.3)."""

from typing import NamedTuple

from gossip.types import LamportTime
from gossip.wire.limits import LAMPORT_JUMP_MAX, LAMPORT_TIME_MAX


class LamportTimes(NamedTuple):
    """The latest times seen by the member, event and query Lamport clocks."""

    member: LamportTime
    event: LamportTime
    query: LamportTime


class LamportClock:
    """A Lamport clock, always ahead of every time it has witnessed.

    Invariant: `time` never decreases and stays far below 2^64.
    """

    __slots__ = ("time",)

    def __init__(self) -> None:
        self.time = LamportTime(1)

    def allows(self, time: LamportTime) -> bool:
        """Return True if `time` is plausible. A huge one would make all real ones stale (14.3)."""
        return time < LAMPORT_TIME_MAX and time <= self.time + LAMPORT_JUMP_MAX

    def witness(self, time: LamportTime) -> None:
        """Advance the clock past `time`, which the caller has checked with `allows`."""
        if time >= self.time:
            self.time = LamportTime(time + 1)

    @property
    def seen(self) -> LamportTime:
        """The latest time seen; 0 for a clock that has seen nothing."""
        return LamportTime(self.time - 1)

    def resume(self, seen: LamportTime) -> None:
        """Advance past a persisted time. Ignore an implausible one, as from a corrupt file."""
        if self.allows(seen):
            self.witness(seen)

    def increment(self) -> None:
        """Advance the clock after using the current time for an outgoing message."""
        self.time = LamportTime(self.time + 1)
