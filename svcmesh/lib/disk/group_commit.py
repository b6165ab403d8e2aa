"""Group commit: many writers wait for one pass of fsyncs, made off the event loop."""

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.loop.callbacks import settle
from svcmesh.lib.loop.threads import in_thread


def answer(waiting: Iterable[asyncio.Future[None]], problem: StorageError | None) -> None:
    """Tell all who wait for a write what came of it."""
    for done in waiting:
        settle(done, None if problem is None else StorageError(str(problem)))


class GroupCommitter:
    """Commits plans to the data directory in batches.

    What arrives while a batch is being written forms the next one; of two plans for one file the
    later wins. A caller's plan is durable when its call returns.
    """

    def __init__(self, data_dir: DataDir) -> None:
        self.data_dir = data_dir
        self._plan: dict[str, bytes | None] = {}
        self._waiting: list[asyncio.Future[None]] = []
        self._task: asyncio.Task[None] | None = None

    async def commit(self, plan: Mapping[str, bytes | None]) -> None:
        """Make `plan` durable.

        Raises:
            StorageError: The disk refused it.
        """
        await self.submit(plan)

    def submit(self, plan: Mapping[str, bytes | None]) -> "asyncio.Future[None]":
        """Have `plan` made durable, before any that comes later; done when it is, or cannot be."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        # Re-inserted, so that the order of the files is the order of the latest plans.
        for name, content in plan.items():
            self._plan.pop(name, None)
            self._plan[name] = content
        self._waiting.append(done)
        if self._task is None:
            self._task = asyncio.create_task(self._drain())
        return done

    async def _drain(self) -> None:
        try:
            while self._waiting:
                plan, self._plan = self._plan, {}
                waiting, self._waiting = self._waiting, []
                error: StorageError | None = None
                try:
                    await in_thread(partial(self.data_dir.commit, plan))
                except StorageError as caught:
                    error = caught
                answer(waiting, error)
        finally:
            self._task = None
