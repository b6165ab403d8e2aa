"""An event loop whose clock ignores scheduling delays, and a helper to poll on it.

Tests use short timeouts to run quickly. If the process got no CPU for a moment, all of them would
expire together when it resumed, causing lost leases, failed peers and timed-out calls that say
nothing about the code. This clock advances by at most the requested wait plus a small margin, so
events still happen within their expected time.
"""

import asyncio
import selectors
import time
from collections.abc import Callable

DEADLINE_S = 60.0
"""The timeout of `until` and of coroutine tests."""

LATE_S_MAX = 0.01
"""The most that the clock advances beyond a requested wait, or between two readings."""


class PatientSelector(selectors.DefaultSelector):
    """A selector that reports the start, end and timeout of each wait to `clock`."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = StallFreeClock()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.clock.begin_wait()
        try:
            return super().select(timeout)
        finally:
            self.clock.end_wait(timeout)


class StallFreeClock:
    """A monotonic clock that excludes time during which the process was stalled."""

    def __init__(self) -> None:
        self._real_at = self._own_at = time.monotonic()
        """The time of the last reading, on the system clock and on this clock."""

    def now(self) -> float:
        self._advance(LATE_S_MAX)
        return self._own_at

    def begin_wait(self) -> None:
        self._advance(LATE_S_MAX)

    def end_wait(self, timeout_s: float | None) -> None:
        self._advance(float("inf") if timeout_s is None else max(0.0, timeout_s) + LATE_S_MAX)

    def _advance(self, max_s: float) -> None:
        # Another thread may have read the clock more recently.
        real_at = max(time.monotonic(), self._real_at)
        self._own_at += min(real_at - self._real_at, max_s)
        self._real_at = real_at


class PatientLoop(asyncio.SelectorEventLoop):
    def __init__(self, selector: PatientSelector | None = None) -> None:
        selector = selector or PatientSelector()
        self._clock = selector.clock
        super().__init__(selector)

    def time(self) -> float:
        return self._clock.now()


def install_patient_loop() -> None:
    """Make `asyncio.new_event_loop` return a `PatientLoop` from now on."""
    # Event loop policies are deprecated in Python 3.14, so patch the function instead.
    asyncio.new_event_loop = asyncio.events.new_event_loop = PatientLoop


async def until(condition: Callable[[], object]) -> None:
    """Poll until `condition` is true. Raise TimeoutError after `DEADLINE_S`."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 -- there is no event to await
            await asyncio.sleep(0.005)
