"""Wakes blocking queries and xDS subscriptions when their results from other datacenters change.

One task compares those results with the cache. That costs far less than evaluating each policy
again, and needs no event for a lost datacenter or an expired result. It skips the results that a
watch keeps up to date, until anything changes.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.lib.loop.time_slicing import run_sliced

CHECK_S: Final = 0.5
"""How often the results are compared."""
CHECK_ALL_S: Final = 40.0
"""How often the watched results are compared in any case, which keeps their names in use."""


class Follower(Struct, eq=False):
    """A reader that waits for a change in another datacenter."""

    is_current: Callable[[], bool]
    is_watched: Callable[[], bool]
    """Returns whether the result stays current for as long as the `state` of `Followers` does."""
    wake: Callable[[], object]


class Followers:
    def __init__(self, state: Callable[[], object]) -> None:
        """`state` returns a value that changes whenever any watched result may have changed."""
        self._state = state
        self._all: dict[Follower, None] = {}
        self._due: dict[Follower, None] = {}
        """The followers to check next."""
        self._checking = SharedTasks[None, None]()

    async def close(self) -> None:
        await cancel_and_wait(self._checking.values())

    def add(self, follower: Follower) -> Callable[[], object]:
        """Wake a follower once, when it is not current. Return a function that cancels this."""
        self._all[follower] = self._due[follower] = None
        self._checking.get_or_start(None, self._keep_checking)
        return lambda: self._remove(follower)

    def _remove(self, follower: Follower) -> None:
        self._all.pop(follower, None)
        self._due.pop(follower, None)

    async def _keep_checking(self) -> None:
        clock, seen = asyncio.get_running_loop().time, None
        while self._all:
            await asyncio.sleep(CHECK_S)
            if (state := (self._state(), clock() // CHECK_ALL_S)) != seen:
                seen, self._due = state, dict(self._all)
            await run_sliced(self._check())

    def _check(self) -> Generator[None]:
        for follower in [*self._due]:
            if follower not in self._due:
                continue
            if not follower.is_current():
                self._remove(follower)
                follower.wake()
            elif follower.is_watched():
                del self._due[follower]
            yield
