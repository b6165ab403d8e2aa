"""Runs the blocking work of a client's event loop: name lookups and the disk cache."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from importlib import import_module
from typing import Any, Final

from svcmesh.client import threads

RECENT_WORK_S: Final = 0.25
"""A fork does not wait for an older job, which is most likely a name lookup that has no answer."""


class Executor(ThreadPoolExecutor):
    """The default executor of a loop thread. Use it only from that thread.

    Unlike the standard executor, it still works after the main thread has ended, and it reports
    whether it is busy. Under gevent, each job runs in a greenlet of its own, because a pool would
    leave idle greenlets in the loop's thread, and Python would wait for them at exit.
    """

    def __init__(self, thread_name: str) -> None:
        super().__init__(thread_name_prefix=thread_name)
        self._thread_name = thread_name
        self._spawn = import_module("gevent").spawn if threads.uses_gevent() else self._use_thread
        self._submitted_at: dict[Future[Any], float] = {}
        """The jobs that have not finished."""

    @property
    def has_recent_work(self) -> bool:
        """Whether a job that was submitted within `RECENT_WORK_S` has not finished."""
        now = time.monotonic()
        return any(now < at + RECENT_WORK_S for at in self._submitted_at.values())

    def submit[T, **P](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        loop = asyncio.get_running_loop()

        def job() -> None:
            if future.done():  # A pool that has failed to start a thread still keeps the job.
                return
            try:
                finish = partial(future.set_result, fn(*args, **kwargs))
            except Exception as error:
                finish = partial(future.set_exception, error)
            # asyncio does not wake its loop for a future that a greenlet of its thread completes.
            threads.schedule(loop, finish)

        self._submitted_at[future] = time.monotonic()
        future.add_done_callback(self._submitted_at.pop)
        self._spawn(job)
        return future

    def _use_thread(self, job: Callable[[], None]) -> None:
        try:
            super().submit(job)
        except RuntimeError:  # Python shuts down all thread pools when the main thread ends.
            try:
                threads.start_thread(job, self._thread_name)
            except RuntimeError:  # No thread can start, as at the limit on tasks.
                job()
