"""Cooperative time slicing: all long computations share one slice per event loop iteration.

Yielding every few milliseconds is not enough. A hundred large responses would each use their few
milliseconds before the loop polled its sockets again.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable
from time import perf_counter
from typing import Final
from weakref import WeakKeyDictionary

SLICE_S: Final = 0.004
"""How long a computation may run before the event loop polls its sockets."""

SHORT_S: Final = 0.00025
"""A computation that finishes within this time does not need to wait for a slice."""


class _SliceScheduler:
    """Grants one time slice per event loop iteration to long computations, in FIFO order."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._is_taken = False
        self._waiting: deque[asyncio.Future[None]] = deque()

    def try_acquire(self) -> bool:
        """Claim this iteration's time slice. Return False if it is taken or has waiters."""
        if self._is_taken or self._waiting:
            return False
        self._hold_for_iteration()
        return True

    def wait(self) -> asyncio.Future[None]:
        """Return a future that completes when the caller is granted a slice."""
        turn = self._loop.create_future()
        self._waiting.append(turn)
        if not self._is_taken:
            self._hold_for_iteration()
        return turn

    def _hold_for_iteration(self) -> None:
        self._is_taken = True
        self._loop.call_soon(self._next)

    def _next(self) -> None:
        self._is_taken = False
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                self._hold_for_iteration()
                break


_schedulers: WeakKeyDictionary[asyncio.AbstractEventLoop, _SliceScheduler] = WeakKeyDictionary()


def _current_scheduler() -> _SliceScheduler:
    """Return the scheduler of the running event loop."""
    loop = asyncio.get_running_loop()
    scheduler = _schedulers.get(loop)
    if scheduler is None:
        scheduler = _schedulers[loop] = _SliceScheduler(loop)
    return scheduler


class TimeSlicer:
    """Divides one long computation into time slices, so that it does not stall the event loop.

    After each step, the computation checks `should_pause` and, if that is true, awaits `pause`.
    """

    def __init__(self) -> None:
        self._is_new = True
        self._ends_at = perf_counter() + SHORT_S

    @property
    def should_pause(self) -> bool:
        """Whether the time slice is used up. Cheap enough to check after every row."""
        if (now := perf_counter()) < self._ends_at:
            return False
        if self._is_new and _current_scheduler().try_acquire():
            self._ends_at += SLICE_S
            self._is_new = False
        # A long first step can have used up the slice that was just granted.
        return now >= self._ends_at

    async def pause(self) -> None:
        """Yield to the event loop and to other long computations, then start a new time slice."""
        self._is_new = False
        await _current_scheduler().wait()
        self._ends_at = perf_counter() + SLICE_S


def try_run_inline[T](steps: Generator[None, None, T]) -> T | None:
    """Run a generator for at most one time slice, and return its result if it finishes.

    Return None if it has not finished. The caller can then continue it with `run_sliced`.
    """
    slicer = TimeSlicer()
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if slicer.should_pause:
            return None


async def run_sliced[T](
    steps: Generator[None, None, T], *, before: Callable[[], Awaitable[None]] | None = None
) -> T:
    """Run a generator to completion in time slices, and return its result.

    `before` is awaited before each slice.
    """
    if before is not None:
        await before()
    slicer = TimeSlicer()
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if slicer.should_pause:
            await slicer.pause()
            if before is not None:
                await before()


async def collect[T](values: Iterable[T], keep: Callable[[T], bool] | None = None) -> list[T]:
    """Build a list from `values` in time slices, including only those that `keep` accepts."""
    collected, slicer = list[T](), TimeSlicer()
    for value in values:
        if keep is None or keep(value):
            collected.append(value)
        if slicer.should_pause:
            await slicer.pause()
    return collected
