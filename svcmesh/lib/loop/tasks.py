"""Tasks in the background, and tasks that several wait for."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable, Iterable
from typing import Any, TypeVar

from svcmesh.lib.loop.callbacks import seen

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")

logger = logging.getLogger("agent")


async def end_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel tasks, and wait for their end, whatever it is."""
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class SharedTasks(dict[K, "asyncio.Task[T]"]):
    """Work under way by what it is for: who wants the same meanwhile shares it."""

    def begin(self, key: K, work: Callable[[], Coroutine[Any, Any, T]]) -> "asyncio.Task[T]":
        """The task that does it. Await it shielded: the others still want it when one is gone."""
        if (task := self.get(key)) is None:
            task = self[key] = asyncio.get_running_loop().create_task(work())
            task.add_done_callback(lambda _: self.pop(key, None))
            task.add_done_callback(seen)
        return task


class BackgroundTasks:
    """Tasks of one owner, which end with it. One that fails is in the log."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in the background."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._note_end)
        return task

    async def end(self) -> None:
        """Cancel what still runs, and wait for it."""
        await end_all(self._tasks)

    def _note_end(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("a background task has failed", exc_info=error)
