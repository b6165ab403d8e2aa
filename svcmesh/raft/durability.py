"""Tracks pending disk writes, so that votes and acknowledgments are sent only once durable."""

from collections import deque
from collections.abc import Callable

from msgspec import Struct

from svcmesh.raft.types import LogIndex, SaveToken


class _Pending(Struct):
    token: SaveToken
    last_index: LogIndex | None
    """Index of the last entry in this save, or None if it has no entries.

    Lowered if a later save overwrites those entries.
    """
    actions: list[Callable[[float], None]]
    """Callbacks to run when the save completes. Each receives the current time."""


class Durability:
    """The queue of saves in progress, in token order, and the callbacks that wait for each.

    Invariant: all entries of the current log up to `saved_index` are on disk.
    """

    def __init__(self, saved_index: LogIndex) -> None:
        self.saved_index = saved_index
        self._last_token = SaveToken(0)
        self._pending: deque[_Pending] = deque()

    def begin(self, *, first_index: LogIndex | None, last_index: LogIndex | None) -> SaveToken:
        """Register a save and return its token.

        The save's entries replace any existing entries at or after `first_index`.
        """
        if first_index is not None:
            before = LogIndex(first_index - 1)
            self.saved_index = min(self.saved_index, before)
            for pending in self._pending:
                if pending.last_index is not None:
                    pending.last_index = min(pending.last_index, before)
        self._last_token = SaveToken(self._last_token + 1)
        self._pending.append(_Pending(self._last_token, last_index, []))
        return self._last_token

    def when_saved(self, action: Callable[[float], None], *, now: float) -> None:
        """Run `action` once the saves now pending are on disk, or immediately if there are none."""
        if self._pending:
            self._pending[-1].actions.append(action)
        else:
            action(now)

    def complete(self, token: SaveToken, *, now: float) -> None:
        """Mark all saves up to `token` as durable and run their callbacks."""
        while self._pending and self._pending[0].token <= token:
            pending = self._pending.popleft()
            if pending.last_index is not None:
                self.saved_index = max(self.saved_index, pending.last_index)
            for action in pending.actions:
                action(now)

    def reset(self, saved_index: LogIndex) -> None:
        """Reset `saved_index` after a snapshot replaced the log, ignoring pending entries."""
        self.saved_index = saved_index
        for pending in self._pending:
            pending.last_index = None
