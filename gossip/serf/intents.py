"""Buffers join and leave intents that arrive before their member is known (10.4)."""

from msgspec import Struct

from gossip.types import LamportTime, MemberName
from gossip.wire.messages import JoinIntent, LeaveIntent


class _Noted(Struct, frozen=True):
    intent: JoinIntent | LeaveIntent
    at: float


class RecentIntents:
    """The newest join or leave intent for each unknown member.

    Invariants: there are at most `size_max` entries, in order of arrival. The oldest is evicted
    first.
    """

    def __init__(self, *, size_max: int) -> None:
        self._size_max = size_max
        self._noted: dict[MemberName, _Noted] = {}

    def __len__(self) -> int:
        return len(self._noted)

    def note(self, intent: JoinIntent | LeaveIntent, *, now: float) -> bool:
        """Store an intent if it is the newest for its member. Return True if it was stored."""
        known = self._noted.get(intent.node)
        if known is not None:
            if intent.ltime <= known.intent.ltime:
                return False
            del self._noted[intent.node]
        elif len(self._noted) >= self._size_max:
            del self._noted[next(iter(self._noted))]
        self._noted[intent.node] = _Noted(intent, now)
        return True

    def join_ltime(self, name: MemberName) -> LamportTime | None:
        """Return the Lamport time of the buffered join intent for `name`, or None."""
        noted = self._noted.get(name)
        return noted.intent.ltime if noted and isinstance(noted.intent, JoinIntent) else None

    def leave_ltime(self, name: MemberName) -> LamportTime | None:
        """Return the Lamport time of the buffered leave intent for `name`, or None."""
        noted = self._noted.get(name)
        return noted.intent.ltime if noted and isinstance(noted.intent, LeaveIntent) else None

    def forget_before(self, instant: float) -> None:
        """Purge intents that arrived before `cutoff_at`."""
        while self._noted:
            name = next(iter(self._noted))
            if self._noted[name].at >= instant:
                return
            del self._noted[name]
