"""Persistence of external records: all of them on a server, and routing policies on a client.

A restarted agent can recover these records from its peers, but if the whole datacenter stops, only
the copies on disk remain. The journal is written in the background; await `saved` to know that a
write is durable.
"""

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Final

from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.persistence import SavedVersion, unpack_untrusted
from svcmesh.catalog.replica.replica import Replica
from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import resolve_write_waiters
from svcmesh.lib.disk.journal import Journal
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.threads import in_thread

logger = logging.getLogger("agent.catalog")

FILE_NAME: Final = "external.journal"
"""The journal of a server."""
VALUES_MAX: Final = 500
"""Values per journal commit; encoding this many takes a few milliseconds."""
REST_S: Final = 0.05
"""Pause between commits if no caller is waiting, so that changes share an fsync."""
RETRY_S: Final = 1.0
"""Pause after a failed write."""
REPEAT_LOG_S: Final = 60.0


class ExternalFile:
    """Persists external records in a journal file.

    These catalog records belong to no agent that could register them again. A background task,
    which runs from `start` to `close`, writes each change that `replica` reports as unsaved.
    """

    def __init__(self, path: Path, replica: Replica, *, contents: str = "external records") -> None:
        """`contents` names the records in messages."""
        self._journal = Journal(path, contents=f"copies of {contents}")
        self._name, self._contents = path.name, contents
        self._stopped = (
            f"{path.name} is no longer being written, so this agent does not save changes to "
            f"{contents} until it is restarted"
        )
        self._replica = replica
        self._unwritten: dict[str, bytes | None] = {}
        """Values from `put`, and those whose write failed. They precede the next changes."""
        self._is_changed = asyncio.Event()
        self._is_awaited = asyncio.Event()
        """Set when a caller waits in `saved` or `close`, to skip the pause between commits."""
        self._is_past_unwanted = False
        self._is_closing = False
        self._task: asyncio.Task[None] | None = None
        self._waiting: list[asyncio.Future[None]] = []
        self._error_suppressor = RepeatSuppressor(REPEAT_LOG_S)

    def load(self) -> tuple[list[tuple[Origin, Entry]], list[SavedVersion]]:
        """Read the journal of external records, and return (records, versions).

        Each record comes with the agent run that wrote it. The versions give, for each writer, the
        sequence number up to which no record is missing. They are omitted if the journal is
        damaged, so that all records are fetched from peers again.

        Raises:
            StorageError: The file cannot be read.
        """
        try:
            values = self._journal.load()
        except OSError as error:
            raise StorageError(
                f"cannot read {error.filename or self._name}: {error.strerror}"
            ) from error
        for warning in self._journal.warnings:
            logger.error("data_dir: %s", warning)
        records, versions, broken = unpack_untrusted(values.items())
        if broken:
            logger.error(
                "data_dir: %s: %d values are not readable: fetching %s from other agents instead",
                self._name,
                broken,
                self._contents,
            )
        if broken or self._journal.has_lost_data:
            # It is unknown which records are missing, so fetch all of them from peers.
            versions = []
        if records:
            logger.info("%s on disk: %d", self._contents, len(records))
        return records, versions

    def value(self, name: str) -> bytes | None:
        """Return a value that is in the journal, or None."""
        return self._journal.values.get(name)

    def put(self, name: str, value: bytes | None) -> None:
        """Schedule the write of a journal value, or its removal if `value` is None."""
        self._unwritten[name] = value
        self._is_changed.set()

    def start(self) -> None:
        """Start the background task that writes changes to the journal."""
        self._task = asyncio.get_running_loop().create_task(self._run())
        self._task.add_done_callback(self._on_task_done)

    def note_change(self) -> None:
        """Wake the background writer to persist new changes."""
        self._is_changed.set()

    def forget_past(self) -> None:
        """Schedule the removal of superseded records, which may hold secrets, from the file."""
        self._is_past_unwanted = True
        self._is_changed.set()

    async def saved(self) -> None:
        """Wait until all changes made so far are durable.

        Raises:
            StorageError: The write failed or the writer has stopped. The records are still in
                effect, and other servers may have persisted them.
        """
        if self._task is None or self._task.done():
            raise StorageError(self._stopped)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(done)
        self._is_changed.set()
        self._is_awaited.set()
        await done

    async def close(self) -> None:
        """Write the remaining changes and stop the background task."""
        self._is_closing = True
        self._is_changed.set()
        self._is_awaited.set()
        if self._task is not None:
            await self._task

    async def _run(self) -> None:
        while not self._is_closing:
            await self._is_changed.wait()
            self._is_changed.clear()
            self._is_awaited.clear()
            rest_s = REST_S if await self._write_all() else RETRY_S
            # Batch changes, unless a caller is waiting.
            await is_set_within(self._is_awaited, rest_s)
        await self._write_all()

    async def _write_all(self) -> bool:
        """Write all pending changes. Return False if the disk write fails."""
        waiting, self._waiting = self._waiting, []
        problem: StorageError | None = None
        has_more = True
        while problem is None and has_more and (changes := self._next_batch()):
            # Leave changes made during this write for the next batch, to limit fsyncs.
            has_more = self._replica.external.has_unsaved
            problem = await self._write(changes)
        is_done = problem is None and await self._drop_past()
        if is_done and self._error_suppressor.reset():
            logger.info("%s can be written again: nothing is lost", self._name)
        resolve_write_waiters(waiting, problem)
        return is_done

    def _next_batch(self) -> dict[str, bytes | None]:
        batch, self._unwritten = self._unwritten, {}
        # Reinsert each name, so that the batch is ordered by latest change.
        for name, value in self._replica.external.take_unsaved(VALUES_MAX).items():
            batch.pop(name, None)
            batch[name] = value
        return batch

    async def _write(self, changes: dict[str, bytes | None]) -> StorageError | None:
        try:
            await in_thread(partial(self._journal.commit, changes))
        except OSError as error:
            self._unwritten = changes | self._unwritten
            self._is_changed.set()
            problem = StorageError(f"cannot write {self._name}: {error.strerror}")
            self._log_error(
                f"{problem}; {self._contents} are in memory only until a write succeeds"
            )
            return problem
        return None

    async def _drop_past(self) -> bool:
        """Remove superseded records if requested. Return False if the disk write fails."""
        if not self._is_past_unwanted:
            return True
        # Clear the flag first, so that a concurrent request is not lost.
        self._is_past_unwanted = False
        try:
            await in_thread(self._journal.compact)
        except OSError as error:
            self._is_past_unwanted = True
            self._is_changed.set()
            self._log_error(
                f"cannot compact {self._name}, so it still has secrets of earlier records: "
                f"{error.strerror}"
            )
            return False
        return True

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("%s", self._stopped, exc_info=error)
        resolve_write_waiters(self._waiting, StorageError(self._stopped))

    def _log_error(self, text: str) -> None:
        if self._error_suppressor.is_due(now=asyncio.get_running_loop().time()):
            logger.error("%s", text)
