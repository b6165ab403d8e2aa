"""What takes long to make and many clients want at one moment, each made once.

Who followed one thing gets the same value after a change: the answer is made for the first of them,
and the others take it as it is, also for a moment after it is done.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from typing import Any, Final, Generic, TypeVar

KEPT_S: Final = 1.0
KEPT_MAX: Final = 16
"""Results kept after they are done. Each may be of megabytes that nobody else wants."""

T = TypeVar("T")


class SingleFlight(Generic[T]):
    """Results by question, as long as they are made from the same source."""

    def __init__(self) -> None:
        self._made: dict[Hashable, tuple[object, asyncio.Task[T]]] = {}
        self._kept: deque[tuple[Hashable, asyncio.Task[T], asyncio.TimerHandle]] = deque()
        """Those that are done, the oldest first."""

    def find(self, question: Hashable, source: object = None) -> Awaitable[T] | None:
        """What is made of an equal source in answer to a question, or was a moment ago."""
        known = self._made.get(question)
        if known is None or not (known[0] is source or known[0] == source):
            return None
        # The others still want it when this client hangs up.
        return asyncio.shield(known[1])

    def get(
        self, question: Hashable, source: object, make: Callable[[], Coroutine[Any, Any, T]]
    ) -> Awaitable[T]:
        """What `make` makes of `source`, or has made of an equal one, in answer to a question."""
        if (found := self.find(question, source)) is not None:
            return found
        making = asyncio.create_task(make())
        self._made[question] = (source, making)
        making.add_done_callback(partial(self._keep, question))
        return asyncio.shield(making)

    def _keep(self, question: Hashable, made: "asyncio.Task[T]") -> None:
        if made.cancelled() or made.exception() is not None:
            # It is told to who waits, and the next one tries again.
            self._drop(question, made)
            return
        timer = asyncio.get_running_loop().call_later(KEPT_S, self._drop_oldest)
        self._kept.append((question, made, timer))
        if len(self._kept) > KEPT_MAX:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        question, made, timer = self._kept.popleft()
        timer.cancel()
        self._drop(question, made)

    def _drop(self, question: Hashable, made: "asyncio.Task[T]") -> None:
        if question in self._made and self._made[question][1] is made:
            del self._made[question]
