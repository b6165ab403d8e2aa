"""Buffers join and leave intents that arrive before their member is known (10.4)."""

from msgspec import Struct

from gossip.types import LamportTime, MemberName
from gossip.wire.messages import JoinIntent, LeaveIntent


class _BufferedIntent(Struct, frozen=True):
    intent: JoinIntent | LeaveIntent
    at: float


class RecentIntents:
    """The newest join or leave intent for each unknown member.

    Invariants: there are at most `size_max` entries, in order of arrival. The oldest is evicted
    first.
    """

    def __init__(self, *, size_max: int) -> None:
        self._size_max = size_max
        self._intents: dict[MemberName, _BufferedIntent] = {}

    def __len__(self) -> int:
        return len(self._intents)

    def record(self, intent: JoinIntent | LeaveIntent, *, now: float) -> bool:
        """Store an intent if it is the newest for its member. Return True if it was stored."""
        known = self._intents.get(intent.node)
        if known is not None:
            if intent.ltime <= known.intent.ltime:
                return False
            del self._intents[intent.node]
        elif len(self._intents) >= self._size_max:
            del self._intents[next(iter(self._intents))]
        self._intents[intent.node] = _BufferedIntent(intent, now)
        return True

    def join_ltime(self, name: MemberName) -> LamportTime | None:
        """Return the Lamport time of the buffered join intent for `name`, or None."""
        buffered = self._intents.get(name)
        return (
            buffered.intent.ltime if buffered and isinstance(buffered.intent, JoinIntent) else None
        )

    def leave_ltime(self, name: MemberName) -> LamportTime | None:
        """Return the Lamport time of the buffered leave intent for `name`, or None."""
        buffered = self._intents.get(name)
        return (
            buffered.intent.ltime if buffered and isinstance(buffered.intent, LeaveIntent) else None
        )

    def forget_before(self, cutoff_at: float) -> None:
        """Purge intents that arrived before `cutoff_at`."""
        while self._intents:
            name = next(iter(self._intents))
            if self._intents[name].at >= cutoff_at:
                return
            del self._intents[name]
