"""Deduplicates expensive work that many clients request at the same time.

After a change, all clients that watch the same data need the same response. It is built for the
first client and shared with the others, including those that arrive shortly after it is done.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from typing import Any, Final, Generic, TypeVar

KEPT_S: Final = 1.0
KEPT_MAX: Final = 16
"""Maximum finished results retained. Each may be megabytes in size and never used again."""

T = TypeVar("T")


class SingleFlight(Generic[T]):
    """Shares one computation among callers with the same key and an equal source value."""

    def __init__(self) -> None:
        self._made: dict[Hashable, tuple[object, asyncio.Task[T]]] = {}
        self._kept: deque[tuple[Hashable, asyncio.Task[T], asyncio.TimerHandle]] = deque()
        """Finished tasks, oldest first."""

    def find(self, question: Hashable, source: object = None) -> Awaitable[T] | None:
        """Return the running or recent result for `key` and an equal `source`, or None."""
        known = self._made.get(question)
        if known is None or not (known[0] is source or known[0] == source):
            return None
        # Shield the task, because other clients still need it if this one disconnects.
        return asyncio.shield(known[1])

    def get(
        self, question: Hashable, source: object, make: Callable[[], Coroutine[Any, Any, T]]
    ) -> Awaitable[T]:
        """Return the shared result for `key` and `source`, starting `make` if there is none."""
        if (found := self.find(question, source)) is not None:
            return found
        making = asyncio.create_task(make())
        self._made[question] = (source, making)
        making.add_done_callback(partial(self._keep, question))
        return asyncio.shield(making)

    def _keep(self, question: Hashable, made: "asyncio.Task[T]") -> None:
        if made.cancelled() or made.exception() is not None:
            # Current waiters receive the error. The next caller starts a new attempt.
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
