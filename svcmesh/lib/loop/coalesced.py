"""Coalesces a burst of triggers into one delayed call."""

import asyncio
from collections.abc import Callable


class Coalesced:
    """Calls `work` once, `delay_s` seconds after the first of any number of `schedule` calls."""

    def __init__(self, work: Callable[[], None], *, delay_s: float) -> None:
        self._work, self._delay_s = work, delay_s
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def schedule(self) -> None:
        """Schedule `work` to run in `delay_s` seconds, unless it is already scheduled."""
        if self._timer is None and not self._is_closed:
            self._timer = asyncio.get_running_loop().call_later(self._delay_s, self._run)

    def close(self) -> None:
        """Cancel any scheduled call and ignore later `schedule` calls."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _run(self) -> None:
        self._timer = None
        self._work()
