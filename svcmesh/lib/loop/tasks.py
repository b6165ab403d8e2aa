"""Management of background tasks and of tasks shared by concurrent callers."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable, Iterable
from typing import Any, TypeVar

from svcmesh.lib.loop.callbacks import retrieve_exception

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")

logger = logging.getLogger("agent")


async def cancel_and_wait(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait for them to finish, ignoring their results and exceptions."""
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class SharedTasks(dict[K, "asyncio.Task[T]"]):
    """Running tasks by key, so that concurrent callers with the same key share one task."""

    def get_or_start(self, key: K, work: Callable[[], Coroutine[Any, Any, T]]) -> "asyncio.Task[T]":
        """Return the running task for `key`, or start one that runs `work`.

        Await the task with `asyncio.shield`, so that one canceled caller does not cancel it for
        all.
        """
        if (task := self.get(key)) is None:
            task = self[key] = asyncio.get_running_loop().create_task(work())
            task.add_done_callback(lambda _: self.pop(key, None))
            task.add_done_callback(retrieve_exception)
        return task


class BackgroundTasks:
    """A set of background tasks that are canceled together. Task failures are logged."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in the background."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    async def cancel_all(self) -> None:
        """Cancel the running tasks and wait for them to finish."""
        await cancel_and_wait(self._tasks)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("a background task has failed", exc_info=error)
