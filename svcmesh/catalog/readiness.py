"""Whether the local catalog has synced with its peers, for requests that must wait for that.

Before the sync, a record that is missing locally may still exist in the cluster. An agent that
reaches no peer for a while sets `is_isolated` and serves its local data. If it serves that data
without having completed a sync, it sets `is_partial`, and must not report that something does not
exist.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial

from svcmesh.lib.loop.events import is_set_within


class Readiness:
    """The catalog's sync status, with callbacks that run once the catalog is ready."""

    def __init__(self, *, is_ready: bool) -> None:
        self.is_ready = is_ready
        self.is_isolated = False
        """Whether peers are expected but none is reachable."""
        self.is_partial = False
        """Whether the agent serves a catalog that it could not finish syncing."""
        self.is_whole = is_ready
        """Whether the catalog is ready and complete, and the agent is not isolated."""
        self.since_utc = time.time()
        """When the status last changed."""
        self._heard_at = 0.0
        self._waiting: dict[object, Callable[[], None]] = {}
        self._listeners: list[Callable[[], object]] = []

    def listen(self, on_change: Callable[[], object]) -> None:
        """Call `on_change` after every change of the status."""
        self._listeners.append(on_change)

    def change(
        self, *, is_ready: bool, is_isolated: bool, is_partial: bool = False, heard_at: float = 0.0
    ) -> None:
        """Update the sync status and, if `is_ready`, run the waiting callbacks.

        `is_isolated` means that peers are expected but none is reachable. `heard_at` is the
        monotonic time of the last contact with another agent.
        """
        self.is_ready, self.is_isolated, self._heard_at = is_ready, is_isolated, heard_at
        self.is_whole, self.is_partial = is_ready and not (is_isolated or is_partial), is_partial
        self.since_utc = time.time()
        if is_ready:
            waiting, self._waiting = self._waiting, {}
            for call in waiting.values():
                call()
        for on_change in self._listeners:
            on_change()

    def silent_s(self, now: float) -> float:
        """Return the seconds since the last contact with a peer if `is_isolated`, otherwise 0."""
        return now - self._heard_at if self.is_isolated else 0.0

    def when_ready(self, call: Callable[[], None]) -> Callable[[], None]:
        """Run `call` once the catalog is ready, and return a function that cancels it.

        If the catalog is already ready, `call` runs immediately.
        """
        if self.is_ready:
            call()
            return lambda: None
        key = object()
        self._waiting[key] = call
        return partial(self._cancel, key)

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for the catalog to be ready, and return whether it is."""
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
