"""Turns on the event loop for long work: all of it together has one slice in each pass of the loop.

Work that pauses every few milliseconds is short only if it is alone: of a hundred long answers each
would take its few milliseconds, one after the other, before the loop looks at its sockets again.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable
from time import perf_counter
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

SLICE_S: Final = 0.004
"""How long work goes on before the event loop looks at its sockets."""

SHORT_S: Final = 0.00025
"""What takes no longer waits for nobody."""


class _Turns:
    """Who works in this pass of a loop, and who waits for another one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._is_taken = False
        self._waiting: deque[asyncio.Future[None]] = deque()

    def take(self) -> bool:
        """Take the slice of this pass; False when somebody has it, or others come first."""
        if self._is_taken or self._waiting:
            return False
        self._end_with_pass()
        return True

    def wait(self) -> "asyncio.Future[None]":
        """Done when it is the caller's turn."""
        turn = self._loop.create_future()
        self._waiting.append(turn)
        if not self._is_taken:
            self._end_with_pass()
        return turn

    def _end_with_pass(self) -> None:
        self._is_taken = True
        self._loop.call_soon(self._next)

    def _next(self) -> None:
        self._is_taken = False
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                self._end_with_pass()
                break


_turns: WeakKeyDictionary[asyncio.AbstractEventLoop, _Turns] = WeakKeyDictionary()


def _turns_here() -> _Turns:
    """Those of the running loop."""
    loop = asyncio.get_running_loop()
    turns = _turns.get(loop)
    if turns is None:
        turns = _turns[loop] = _Turns(loop)
    return turns


class TimeSlicer:
    """One piece of long work. It asks after every short step whether it `is_over`, and pauses."""

    def __init__(self) -> None:
        self._is_new = True
        self._ends_at = perf_counter() + SHORT_S

    @property
    def is_over(self) -> bool:
        """Whether it is time to `pause`. Cheap enough to ask after every row."""
        if perf_counter() < self._ends_at:
            return False
        if self._is_new and _turns_here().take():
            self._ends_at += SLICE_S
            self._is_new = False
            return False
        return True

    async def pause(self) -> None:
        """Let the event loop, and other long work, do what waits; then start another slice."""
        self._is_new = False
        await _turns_here().wait()
        self._ends_at = perf_counter() + SLICE_S


def if_short(steps: Generator[None, None, T]) -> T | None:
    """What steps return if they are few; None: the rest of them is for `in_turns`."""
    slices = TimeSlicer()
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: T = end.value
            return found
        if slices.is_over:
            return None


async def in_turns(
    steps: Generator[None, None, T], *, before: Callable[[], Awaitable[None]] | None = None
) -> T:
    """Take short steps to their end; what they return. `before` is awaited before each slice."""
    if before is not None:
        await before()
    slices = TimeSlicer()
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: T = end.value
            return found
        if slices.is_over:
            await slices.pause()
            if before is not None:
                await before()


async def collect(values: Iterable[T], keep: Callable[[T], bool] | None = None) -> list[T]:
    """Many values, or those of them that are to be kept, each of which takes its moment."""
    found, slices = list[T](), TimeSlicer()
    for value in values:
        if keep is None or keep(value):
            found.append(value)
        if slices.is_over:
            await slices.pause()
    return found
