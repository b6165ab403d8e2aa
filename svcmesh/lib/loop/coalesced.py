"""Work that many changes ask for, and that is done once for those that come together."""

import asyncio
from collections.abc import Callable


class Coalesced:
    """Calls `work` a moment after `soon`, however often that is called meanwhile."""

    def __init__(self, work: Callable[[], None], *, delay_s: float) -> None:
        self._work, self._delay_s = work, delay_s
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def soon(self) -> None:
        """Have it done in `delay_s` seconds at the latest."""
        if self._timer is None and not self._is_closed:
            self._timer = asyncio.get_running_loop().call_later(self._delay_s, self._run)

    def close(self) -> None:
        """Do nothing any more."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _run(self) -> None:
        self._timer = None
        self._work()
