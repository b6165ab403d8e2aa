"""A resettable timer for state machines, whose next deadline changes after each event."""

import asyncio
from collections.abc import Callable
from math import inf


class DeadlineTimer:
    """Calls `callback` at the deadline most recently passed to `set`, until it is closed."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def set(self, at: float) -> None:
        """Set the deadline, on the event loop's clock. Infinity disarms the timer."""
        if self._timer is not None:
            if self._timer.when() == at:
                return
            self._timer.cancel()
            self._timer = None
        if at < inf and not self._is_closed:
            self._timer = self._loop.call_at(at, self._on_timer)

    def close(self) -> None:
        """Cancel the timer permanently. Later calls to `set` have no effect."""
        self._is_closed = True
        self.set(inf)

    def _on_timer(self) -> None:
        self._timer = None
        self._callback()
