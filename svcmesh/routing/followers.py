"""Wakes blocking queries and xDS subscriptions when their results from other datacenters change.

One task compares all those results with the cache. That costs far less than evaluating each policy
again, and needs no event for a lost datacenter or an expired result.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Final

from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.lib.loop.time_slicing import run_sliced

CHECK_S: Final = 0.5
"""How often the results are compared."""


class Followers:
    """The readers that wait for a change in another datacenter."""

    def __init__(self) -> None:
        self._readers: dict[object, tuple[Callable[[], bool], Callable[[], object]]] = {}
        self._checking = SharedTasks[None, None]()

    async def close(self) -> None:
        await cancel_and_wait(self._checking.values())

    def add(
        self, is_current: Callable[[], bool], wake: Callable[[], object]
    ) -> Callable[[], object]:
        """Call `wake` once, when `is_current` returns False. Return a function that cancels it."""
        reader = object()
        self._readers[reader] = is_current, wake
        self._checking.get_or_start(None, self._keep_checking)
        return lambda: self._readers.pop(reader, None)

    async def _keep_checking(self) -> None:
        while self._readers:
            await asyncio.sleep(CHECK_S)
            await run_sliced(self._check())

    def _check(self) -> Generator[None]:
        for reader, (is_current, wake) in [*self._readers.items()]:
            if reader in self._readers and not is_current():
                del self._readers[reader]
                wake()
            yield
