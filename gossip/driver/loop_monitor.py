"""Measures event loop lag, which indicates the health of the local process.

Blocking callbacks, an overloaded host and a paused process all cause lag, and all make this member
look slow to its peers.

A `WatchedEventLoop` measures every iteration without extra wakeups. On any other loop, a timer
samples the lag five times per second.
"""

import asyncio
import time
from collections.abc import Callable
from selectors import DefaultSelector, SelectorKey
from typing import Final, Protocol

OnLate = Callable[[float], None]

TICK_S: Final = 0.2
"""Sampling interval on loops other than `WatchedEventLoop`, and so the measurement precision."""

LATE_S_MIN: Final = 0.005
"""Shorter delays are normal scheduling and are not reported."""

WINDOW_S: Final = 30.0
"""`LoopMonitor.worst_s` covers the current and the previous window of this length."""


class StallSource(Protocol):
    """Reports event loop delays of at least `LATE_S_MIN` to listeners."""

    def listen(self, on_late: OnLate) -> None: ...
    def forget(self, on_late: OnLate, /) -> None: ...


class WatchedSelector(DefaultSelector):
    """A selector that measures the time between its waits, and how late each wait ends.

    A long gap between waits means that callbacks blocked the loop. A wait that overruns its timeout
    means that the process was not running.
    """

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._listeners: list[OnLate] = []
        self._clock = clock
        self._returned_at = clock()

    def listen(self, on_late: OnLate) -> None:
        """Call `on_late` with each delay in seconds."""
        self._listeners.append(on_late)

    def forget(self, on_late: OnLate) -> None:
        """Stop calling `on_late`."""
        self._listeners.remove(on_late)

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        """Wait for I/O events, and report any delay to the listeners."""
        began_at = self._clock()
        if began_at - self._returned_at >= LATE_S_MIN and self._listeners:
            self._notify(began_at - self._returned_at)
            # The loop computed this timeout before the listeners scheduled their callbacks.
            timeout = 0.0
        ready = super().select(timeout)
        self._returned_at = ended_at = self._clock()
        if timeout is not None and ended_at - began_at - max(0.0, timeout) >= LATE_S_MIN:
            # Python does not poll again after an interruption that outlasts the timeout. Poll now,
            # or a resumed process would run its timeouts before reading the data that has arrived.
            ready = ready or super().select(0.0)
            self._notify(ended_at - began_at - max(0.0, timeout))
        return ready

    def _notify(self, late_s: float) -> None:
        for on_late in self._listeners:
            on_late(late_s)


class WatchedEventLoop(asyncio.SelectorEventLoop):
    """An asyncio event loop that measures its own lag, for use by `LoopMonitor`."""

    def __init__(self, selector: WatchedSelector | None = None) -> None:
        self.watched = selector or WatchedSelector()
        super().__init__(self.watched)


class Ticks:
    """Measures how late a periodic timer fires, on an event loop that does not time itself.

    It reports each delay to the one callback that was passed to `listen`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def listen(self, on_late: OnLate) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick, on_late)

    def forget(self, _: OnLate) -> None:
        self._timer.cancel()

    def _tick(self, on_late: OnLate) -> None:
        late_s = self._loop.time() - self._timer.when()
        self.listen(on_late)
        if late_s >= LATE_S_MIN:
            on_late(late_s)


class LoopMonitor:
    """Monitors the running event loop, calling `on_late` with each delay in seconds."""

    def __init__(self, on_late: OnLate) -> None:
        self._on_late = on_late
        self._loop = asyncio.get_running_loop()
        self._source: StallSource = (
            self._loop.watched if isinstance(self._loop, WatchedEventLoop) else Ticks(self._loop)
        )
        self._source.listen(self._record)
        self._worst_s = self._worst_before_s = 0.0
        self._window_ends_at = self._loop.time() + WINDOW_S

    @property
    def worst_s(self) -> float:
        """The longest event loop delay in the last 30 to 60 seconds."""
        self._rotate_window()
        return max(self._worst_s, self._worst_before_s)

    def close(self) -> None:
        """Stop monitoring the event loop."""
        self._source.forget(self._record)

    def _record(self, late_s: float) -> None:
        self._rotate_window()
        self._worst_s = max(self._worst_s, late_s)
        # Defer the callback, so that the loop rather than the selector handles its exceptions.
        self._loop.call_soon(self._on_late, late_s)

    def _rotate_window(self) -> None:
        now = self._loop.time()
        if now >= self._window_ends_at:
            is_next = now < self._window_ends_at + WINDOW_S
            self._worst_before_s, self._worst_s = (self._worst_s if is_next else 0.0), 0.0
            self._window_ends_at = now + WINDOW_S
