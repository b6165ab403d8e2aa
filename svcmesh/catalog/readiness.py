"""Whether this agent knows what the others know, for those who must not answer before it does.

Until then, what is missing here may exist all the same. An agent that has reached nobody for a
while is `is_alone`, and answers with what it has.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial

from svcmesh.lib.loop.events import is_set_within


class Readiness:
    """Changes with the catalog; whoever waits is called once it `is_ready`."""

    def __init__(self, *, is_ready: bool) -> None:
        self.is_ready = is_ready
        self.is_alone = False
        """Whether there should be others, and none is reached."""
        self.is_whole = is_ready
        """Whether it is ready and not alone."""
        self.since_utc = time.time()
        """Since when it is as it is."""
        self._heard_at = 0.0
        self._waiting: dict[object, Callable[[], None]] = {}

    def change(self, *, is_ready: bool, is_alone: bool, heard_at: float = 0.0) -> None:
        """Take in how it is from now on; `heard_at` is when another agent was heard last."""
        self.is_ready, self.is_alone, self._heard_at = is_ready, is_alone, heard_at
        self.is_whole = is_ready and not is_alone
        self.since_utc = time.time()
        if is_ready:
            waiting, self._waiting = self._waiting, {}
            for call in waiting.values():
                call()

    def silent_s(self, now: float) -> float:
        """For how long no other agent has been heard; 0 unless we are alone."""
        return now - self._heard_at if self.is_alone else 0.0

    def when_ready(self, call: Callable[[], None]) -> Callable[[], None]:
        """Call once when we are ready, at once if we are; what is returned cancels that."""
        if self.is_ready:
            call()
            return lambda: None
        key = object()
        self._waiting[key] = call
        return partial(self._cancel, key)

    async def wait(self, timeout_s: float) -> bool:
        """Return when we are ready, or the time is over; whether we are ready."""
        if self.is_ready:
            return True
        is_ready = asyncio.Event()
        cancel = self.when_ready(is_ready.set)
        try:
            await is_set_within(is_ready, timeout_s)
        finally:
            cancel()
        return self.is_ready

    def _cancel(self, key: object) -> None:
        self._waiting.pop(key, None)
