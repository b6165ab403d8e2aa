"""A deterministic event loop that runs in virtual time and never sleeps.

Use it for code that waits on timers but uses no sockets. A call that the code hands to a thread
takes no virtual time: the loop blocks until it returns, so it must not wait for the loop.
"""

import asyncio
import selectors
from asyncio.futures import wrap_future
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from functools import wraps
from typing import Any
from unittest.mock import patch


class _Selector(selectors.SelectSelector):
    """A selector that returns no events and advances virtual time by the timeout."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "deadlock: all tasks are waiting and no timer is pending"
        self.now += max(0.0, timeout)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose virtual clock starts at 0."""

    def __init__(self) -> None:
        self._virtual = _Selector()
        super().__init__(self._virtual)

    def time(self) -> float:
        return self._virtual.now

    def run_in_executor[T](
        self, _: object, call: Callable[..., T], *args: object
    ) -> asyncio.Task[T]:
        async def inline() -> T:
            return call(*args)

        return self.create_task(inline())

    def skip(self, seconds: float) -> None:
        """Advance the clock without running anything, as if the process were paused."""
        self._virtual.now += seconds


def _wrap_finished[T](outcome: Future[T]) -> asyncio.Future[T]:
    """Block the loop until a thread has set `outcome`, so that the clock cannot race with it.

    This happens in a task, because the caller may start the thread only after this call.
    """

    async def finish() -> T:
        wait([outcome])
        return await wrap_future(outcome)

    return asyncio.create_task(finish())


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine like `asyncio.run`, but in virtual time."""
    with (
        patch("asyncio.wrap_future", _wrap_finished),
        asyncio.Runner(loop_factory=VirtualLoop) as runner,
    ):
        return runner.run(main)


def in_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Make pytest run an asynchronous test with `run`."""

    @wraps(test)
    def run_test(**arguments: object) -> None:
        run(test(**arguments))

    return run_test
