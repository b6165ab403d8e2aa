"""Writes the Raft log in a dedicated thread, batching concurrent saves into one write.

The event loop never accesses the disk itself. However, waking a busy loop from another thread costs
two context switches and GIL contention, which is slower than a write to a fast disk. The loop
therefore blocks for up to `WAIT_S` for each write. Waits that time out are limited to 1% of its
time.

Failed writes, for example to a full disk, are retried until they succeed. Nothing is lost or
acknowledged in the meantime. A stalled disk is treated as a failure.
"""

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Final

from svcmesh.errors import StorageError
from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.raft.effects import Save
from svcmesh.raft.types import HardState, LogEntry, SaveToken
from svcmesh.store.log.disk import MemoryDisk, RaftDisk, replace_entries

logger = logging.getLogger("raft")

WAIT_S: Final = 0.002
"""Maximum time that the event loop blocks waiting for one save."""
WASTED_WAIT_SHARE: Final = 0.01
"""Maximum fraction of its time that the event loop spends in waits that time out."""
RETRY_S: Final = 0.5
"""Interval between retries of a failed write."""
STALLED_S: Final = 10.0
"""A disk that completes no job for this long is treated as failing."""
CLOSE_S: Final = 10.0
"""Maximum time to wait for the writer thread at shutdown."""


def sleep_again_at(began_at: float, ended_at: float) -> float:
    """Return the earliest time at which the event loop may block on a disk write again.

    The arguments are the start and end of a wait that timed out. The pause keeps such waits to
    `WASTED_WAIT_SHARE` of the loop's time.
    """
    return ended_at + (ended_at - began_at) / WASTED_WAIT_SHARE


class _ClosingError(Exception):
    """A write is still failing at shutdown, so the thread stops retrying."""


class RaftWriter:
    """Performs Raft disk writes in order on a background thread.

    Callbacks run on the event loop. `on_saved` receives the token of the last durable save.
    `on_failure` is called once when writes start failing, and `on_recovery` when they succeed
    again.
    """

    def __init__(
        self,
        disk: RaftDisk | MemoryDisk,
        *,
        on_saved: Callable[[SaveToken], None],
        on_failure: Callable[[StorageError], None],
        on_recovery: Callable[[], None],
    ) -> None:
        self._disk, self._loop = disk, asyncio.get_running_loop()
        self._on_saved = on_saved
        self._on_failure, self._on_recovery = on_failure, on_recovery
        self._sleep_at = 0.0
        """The earliest time at which the event loop may block on a write again."""
        self._batch: list[Save] = []
        """The saves requested in the current event loop iteration."""
        self._pending_count = 0
        """The number of jobs submitted to the thread and not yet reported as done."""
        self._concurrent_count = 0
        """The number of jobs on other threads. Their I/O can delay a log write."""
        self._jobs: SimpleQueue[list[Save] | Callable[[], None] | None] = SimpleQueue()
        self._reports = _Reports(self._loop)
        self._reported = 0
        """The total number of completed jobs."""
        self._lengthy = 0
        """The number of queued jobs, such as snapshot writes, that are exempt from stall detection.
        """
        self._watch: asyncio.TimerHandle | None = None
        """The stall detection timer, armed while the thread has jobs."""
        self.took_s = 0.0
        """The duration of the most recently reported log write."""
        self._is_failing = False
        self._is_closing = threading.Event()
        self._thread = threading.Thread(target=self._work, name="raft-writer", daemon=True)
        self._thread.start()

    def save(self, save: Save, *, at_once: bool = False) -> None:
        """Queue a write of Raft state. `on_saved` reports when it is durable.

        Unless `at_once` is set, it is batched with other saves from this event loop iteration.
        `on_saved` receives only the last token of a batch.
        """
        self._batch.append(save)
        if at_once:
            self._flush_batch()
        elif len(self._batch) == 1:
            self._loop.call_soon(self._flush_batch)

    def rewrite(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Queue a replacement of the log file, after all previously queued writes."""
        self._submit(
            partial(self._retry_until_written, partial(self._disk.rewrite, hard_state, entries))
        )

    async def run(self, job: Callable[[], None], *, in_order: bool = True) -> None:
        """Run a disk job after the queued writes, or concurrently if `in_order` is False.

        Raises:
            StorageError: The job failed with a disk error.
            ThreadLimitError: A concurrent job could not start.
        """
        if not in_order:
            self._concurrent_count += 1
            try:
                await in_thread(job)
            finally:
                self._concurrent_count -= 1
            return
        done: asyncio.Future[None] = self._loop.create_future()

        def run() -> None:
            try:
                job()
            # The exception is re-raised in the awaiting task.
            except Exception as error:
                self._reports.add(resolve_future, done, error)
            else:
                self._reports.add(resolve_future, done, None)

        self._lengthy += 1
        self._submit(run)
        try:
            await done
        finally:
            self._lengthy -= 1

    async def close(self) -> bool:
        """Finish the queued writes and stop the writer thread.

        If a write fails, it is not retried and the remaining writes are dropped. Return False if
        the thread is still running after `CLOSE_S`. At the limit on tasks, this does not wait.
        """
        self._is_closing.set()
        self._submit(None)
        with suppress(ThreadLimitError):
            await in_thread(partial(self._thread.join, CLOSE_S))
        if self._watch is not None:
            self._watch.cancel()
        return not self._thread.is_alive()

    # -- on the loop ------------------------------------------------------------------------------

    def _flush_batch(self) -> None:
        saves, self._batch = self._batch, []
        if not saves:
            return
        if isinstance(self._disk, MemoryDisk) and not self._pending_count:
            # An in-memory append is faster than handing it to the thread.
            self._disk.append(*_merged(saves))
            self._on_saved(saves[-1].token)
            return
        began_at = self._loop.time()
        sleeps = (
            not self._pending_count and not self._concurrent_count and began_at >= self._sleep_at
        )
        self._put(saves)
        if sleeps and not self._reports.sleep(WAIT_S):
            self._sleep_at = sleep_again_at(began_at, self._loop.time())

    def _submit(self, job: Callable[[], None] | None) -> None:
        if self._batch:
            self._put(self._batch)
            self._batch = []
        self._put(job)

    def _put(self, job: list[Save] | Callable[[], None] | None) -> None:
        self._pending_count += 1
        self._jobs.put(job)
        if self._watch is None:
            self._watch = self._loop.call_later(STALLED_S, self._check_stalled, self._reported)

    def _check_stalled(self, reported: int) -> None:
        self._watch = None
        if not self._pending_count:
            return
        if self._reported == reported and not self._lengthy:
            self._handle_failure(
                StorageError(f"no Raft log write has completed for {STALLED_S:g} s")
            )
        self._watch = self._loop.call_later(STALLED_S, self._check_stalled, self._reported)

    def _handle_failure(self, error: StorageError) -> None:
        if not self._is_failing:
            self._is_failing = True
            self._on_failure(error)

    def _handle_saves(self, token: SaveToken, count: int, took_s: float) -> None:
        self._handle_done(count)
        self.took_s = took_s
        self._on_saved(token)

    def _handle_done(self, count: int = 1) -> None:
        self._pending_count -= count
        self._reported += count
        if self._is_failing:
            self._is_failing = False
            self._on_recovery()

    # -- on the thread ----------------------------------------------------------------------------

    def _work(self) -> None:
        saves, iterations = list[Save](), 0
        while True:
            # Saves that arrived during the last write are batched into the next one.
            job = self._jobs.get() if not saves or not self._jobs.empty() else _FLUSH
            if isinstance(job, list):
                saves += job
                iterations += 1
                continue
            try:
                if saves:
                    began_at = time.monotonic()
                    self._retry_until_written(partial(self._disk.append, *_merged(saves)))
                    took_s = time.monotonic() - began_at
                    self._reports.add(self._handle_saves, saves[-1].token, iterations, took_s)
                    saves, iterations = [], 0
                if job is None:
                    return
                if job is not _FLUSH:
                    job()
                    self._reports.add(self._handle_done)
            except _ClosingError:
                return

    def _retry_until_written(self, write: Callable[[], None]) -> None:
        """Retry `write` until it succeeds or the writer is closed."""
        while True:
            try:
                write()
            except StorageError as error:
                self._reports.add(self._handle_failure, error)
                if self._is_closing.wait(RETRY_S):
                    raise _ClosingError from error
            else:
                return


class _Reports:
    """Queue of callbacks from the writer thread to the event loop.

    The thread calls `add`. The loop either blocks in `sleep` or is woken asynchronously.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._reports = deque[Callable[[], None]]()
        self._lock = threading.Lock()
        """Guards `_is_expected` and `_arrived`."""
        self._is_expected = False
        self._arrived = threading.Lock()
        """Released when a report arrives while the event loop is blocked in `sleep`."""
        self._arrived.acquire()

    def add(self, report: Callable[..., None], *values: object) -> None:
        """Schedule `report` on the event loop, after all earlier reports."""
        with self._lock:
            self._reports.append(partial(report, *values))
            # Check after appending, because the loop may drain earlier reports at any time.
            is_first = len(self._reports) == 1
            if self._is_expected:
                self._is_expected = False
                self._arrived.release()
                return
        if not is_first:
            return  # a drain is already scheduled
        try:
            self._loop.call_soon_threadsafe(self._drain)
        except RuntimeError:
            # The event loop is closed, so the report cannot be delivered.
            logger.debug("the event loop closed before a Raft disk write finished")

    def sleep(self, time_s: float) -> bool:
        """Block the event loop for up to `time_s`, until the writer thread queues a callback.

        Run the queued callbacks and return True, or return False on a timeout.
        """
        with self._lock:
            waits = self._is_expected = not self._reports
        if waits and not self._arrived.acquire(timeout=time_s):
            with self._lock:
                if self._is_expected:
                    self._is_expected = False
                    return False
            # A report arrived just after the timeout.
            self._arrived.acquire()
        self._drain()
        return True

    def _drain(self) -> None:
        try:
            while self._reports:
                self._reports.popleft()()
        finally:
            if self._reports:
                # A report raised an exception. The remaining reports must still run.
                self._loop.call_soon(self._drain)


def _merged(saves: Sequence[Save]) -> tuple[HardState, Sequence[LogEntry]]:
    """Merge consecutive saves into the hard state and entries of one equivalent save."""
    if len(saves) == 1:
        return saves[0].hard_state, saves[0].entries
    entries: list[LogEntry] = []
    for save in saves:
        replace_entries(entries, save.entries)
    return saves[-1].hard_state, entries


def _flush() -> None:
    """Do nothing. This sentinel job marks the end of a batch."""


_FLUSH: Final = _flush
