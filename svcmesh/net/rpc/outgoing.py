"""Our calls on one connection: those without an answer, and what becomes of them.

How a call is sent is `connection.py`'s.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from svcmesh.lib.loop.callbacks import Done
from svcmesh.net.rpc.errors import RpcClosedError, RpcRefusedError, RpcTimeoutError
from svcmesh.net.rpc.frames import Body

OVERDUE_S_MIN: Final = 0.01
"""Between two looks at whose deadline has passed; a call may be told so much later."""


class _Waiting(NamedTuple):
    """A call without an answer yet."""

    done: Done
    ends_at: float
    method: str


class PendingCalls:
    """At most `count_max` calls that wait; each is answered, fails or passes its deadline."""

    def __init__(
        self, count_max: int, counters: Counter[str], on_ended: Callable[[], None]
    ) -> None:
        """`on_ended` is called after each."""
        self._count_max, self._counters, self._on_ended = count_max, counters, on_ended
        self._loop = asyncio.get_running_loop()
        self._last_id = 0
        self._waiting: dict[int, _Waiting] = {}
        self._overdue: asyncio.TimerHandle | None = None
        """At the earliest deadline, or before it. One timer for all: nearly all are answered in
        time, and a timer each would cost a fifth of a call."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, done: Done, method: str, timeout_s: float) -> int:
        """Number the next call, and wait for its answer.

        Raises:
            RpcRefusedError: Too many wait already.
        """
        if len(self._waiting) >= self._count_max:
            raise RpcRefusedError("too many calls wait for answers")
        self._last_id += 1
        ends_at = self._loop.time() + timeout_s
        self._waiting[self._last_id] = _Waiting(done, ends_at, method)
        if self._overdue is None or ends_at < self._overdue.when():
            self._look_for_overdue_at(ends_at)
        return self._last_id

    def forget(self, call_id: int) -> None:
        """Whoever made the call wants no answer any more, or has it."""
        if self._waiting.pop(call_id, None) is not None:
            self._on_ended()

    def resolve(self, call_id: int, outcome: Body) -> None:
        """Tell whoever made the call, if it is not too late."""
        waiting = self._waiting.pop(call_id, None)
        if waiting is None:
            self._counters["late_answers"] += 1
        else:
            waiting.done(outcome)
            self._on_ended()

    def close(self) -> None:
        """Tell everybody who still waits that the connection has ended."""
        if self._overdue is not None:
            self._overdue.cancel()
            self._overdue = None
        for call_id in list(self._waiting):
            self.resolve(call_id, RpcClosedError("the connection ended before the answer"))
        # It is the connection's, which must not keep itself (`lib/loop/gc_tuning.py`).
        self._on_ended = _nobody_minds

    def _look_for_overdue_at(self, at: float) -> None:
        if self._overdue is not None:
            self._overdue.cancel()
        self._overdue = self._loop.call_at(at, self._give_up_overdue)

    def _give_up_overdue(self) -> None:
        self._overdue = None
        now, next_at = self._loop.time(), inf
        for call_id, waiting in list(self._waiting.items()):
            if waiting.ends_at <= now:
                self.resolve(call_id, RpcTimeoutError(f"{waiting.method}: no answer in time"))
            else:
                next_at = min(next_at, waiting.ends_at)
        if next_at < inf:
            self._look_for_overdue_at(max(next_at, now + OVERDUE_S_MIN))


def _nobody_minds() -> None:
    """Take the news that a call has ended."""
