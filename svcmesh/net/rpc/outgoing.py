"""Tracks the outgoing RPC calls on one connection until they complete or time out.

`connection.py` sends the calls.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from svcmesh.lib.loop.callbacks import Done
from svcmesh.net.rpc.errors import RpcClosedError, RpcTimeoutError
from svcmesh.net.rpc.frames import Body
from svcmesh.net.rpc.progress import TRANSFER_S_MAX, TransferProgress

OVERDUE_S_MIN: Final = 0.01
"""The minimum interval between deadline checks. A timeout can be reported this much late."""


class _PendingCall(NamedTuple):
    """An outgoing call that is waiting for its response."""

    done: Done
    ends_at: float
    method: str
    timeout_s: float


class PendingCalls:
    """The outgoing calls on one connection that await a response.

    A call's timeout restarts whenever a slow transfer advances, because the call or its response
    may be that transfer, or be queued behind it.
    """

    def __init__(
        self,
        counters: Counter[str],
        progress: TransferProgress,
        on_ended: Callable[[], None],
    ) -> None:
        """`on_ended` is called whenever a call completes or is abandoned."""
        self._counters, self._on_ended = counters, on_ended
        self._loop = asyncio.get_running_loop()
        self._progress = progress
        self._last_id = 0
        self._waiting: dict[int, _PendingCall] = {}
        self._overdue: asyncio.TimerHandle | None = None
        """A timer set at or before the earliest deadline.

        All calls share it, because a timer per call would add a fifth to the cost of a call.
        """

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, done: Done, method: str, timeout_s: float) -> int:
        """Register a pending call and return its ID."""
        self._last_id += 1
        ends_at = self._loop.time() + timeout_s
        self._waiting[self._last_id] = _PendingCall(done, ends_at, method, timeout_s)
        if self._overdue is None or ends_at < self._overdue.when():
            self._schedule_expiry(ends_at)
        return self._last_id

    def discard(self, call_id: int) -> None:
        """Remove a call without invoking its callback. Unknown IDs are ignored."""
        if self._waiting.pop(call_id, None) is not None:
            self._on_ended()

    def resolve(self, call_id: int, outcome: Body) -> None:
        """Pass a response or error to a call's callback.

        If the call is no longer pending, increment the `late_answers` counter instead.
        """
        waiting = self._waiting.pop(call_id, None)
        if waiting is None:
            self._counters["late_answers"] += 1
        else:
            waiting.done(outcome)
            self._on_ended()

    def close(self) -> None:
        """Fail all pending calls with `RpcClosedError`."""
        if self._overdue is not None:
            self._overdue.cancel()
            self._overdue = None
        for call_id in list(self._waiting):
            self.resolve(call_id, RpcClosedError("connection closed before the response"))
        # Break the reference cycle with the connection (`lib/loop/gc_tuning.py`).
        self._on_ended = _ignore

    def _schedule_expiry(self, at: float) -> None:
        if self._overdue is not None:
            self._overdue.cancel()
        self._overdue = self._loop.call_at(at, self._expire_overdue)

    def _expire_overdue(self) -> None:
        self._overdue = None
        now, next_at = self._loop.time(), inf
        for call_id, waiting in list(self._waiting.items()):
            restarted_ends_at = self._progress.transferred_at + waiting.timeout_s
            ends_at = min(max(waiting.ends_at, restarted_ends_at), waiting.ends_at + TRANSFER_S_MAX)
            if ends_at <= now:
                self.resolve(call_id, RpcTimeoutError(f"{waiting.method}: no response in time"))
            else:
                next_at = min(next_at, ends_at)
        if next_at < inf:
            self._schedule_expiry(max(next_at, now + OVERDUE_S_MIN))


def _ignore() -> None:
    """Do nothing. This replaces the callback after the connection has closed."""
