"""The timer of a state machine, which has another next deadline after each event."""

import asyncio
from collections.abc import Callable
from math import inf


class DeadlineTimer:
    """Calls `ring` at the time that it was last set to, until `end`."""

    def __init__(self, ring: Callable[[], None]) -> None:
        self._ring = ring
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._has_ended = False

    def set(self, at: float) -> None:
        """Ring then, by the loop's clock, and not before. Infinite: not at all."""
        if self._timer is not None:
            if self._timer.when() == at:
                return
            self._timer.cancel()
            self._timer = None
        if at < inf and not self._has_ended:
            self._timer = self._loop.call_at(at, self._on_timer)

    def end(self) -> None:
        """Never ring again, whatever is set."""
        self._has_ended = True
        self.set(inf)

    def _on_timer(self) -> None:
        self._timer = None
        self._ring()
