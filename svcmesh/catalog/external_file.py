"""External records and prepared queries on a server's disk, so that they outlive all agents.

An agent that stops has lost nothing: its peers have the same records. When all of a data center
stop, what its servers have on disk is what there is. One journal, written in the background; who
has to know that a write is durable waits for `saved`.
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
from svcmesh.lib.disk.group_commit import answer
from svcmesh.lib.disk.journal import Journal
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.threads import in_thread

logger = logging.getLogger("agent.catalog")

FILE_NAME: Final = "external.journal"
VALUES_MAX: Final = 500
"""Values of one write, a few milliseconds' work to put into bytes."""
REST_S: Final = 0.05
"""Between two writes for which nobody waits: changes of that time share an fsync."""
RETRY_S: Final = 1.0
"""After the disk has refused."""
REPEAT_LOG_S: Final = 60.0


class ExternalFile:
    """Writes what changes of a replica's external records, from `start` to `close`."""

    def __init__(self, folder: Path, replica: Replica) -> None:
        self._journal = Journal(folder / FILE_NAME, contents="copies of external records")
        self._replica = replica
        self._refused: dict[str, bytes | None] = {}
        """What the disk did not take: it is written with the next changes."""
        self._is_changed = asyncio.Event()
        self._is_awaited = asyncio.Event()
        """Somebody waits, or we are to end."""
        self._is_past_unwanted = False
        self._is_closing = False
        self._task: asyncio.Task[None] | None = None
        self._waiting: list[asyncio.Future[None]] = []
        self._complaints = RepeatSuppressor(REPEAT_LOG_S)

    def load(self) -> tuple[list[tuple[Origin, Entry]], list[SavedVersion]]:
        """What earlier runs have saved: records, and up to which version they are complete.

        Raises:
            StorageError: The file cannot be read.
        """
        try:
            values = self._journal.load()
        except OSError as error:
            raise StorageError(
                f"cannot read {error.filename or FILE_NAME}: {error.strerror}"
            ) from error
        for warning in self._journal.warnings:
            logger.error("data_dir: %s", warning)
        records, versions, broken = unpack_untrusted(values.items())
        if broken:
            logger.error("data_dir: %s: %d values are not readable", FILE_NAME, broken)
        if broken or self._journal.has_lost_data:
            # Nobody can say what is missing: the peers know.
            versions = []
        if records:
            logger.info("external records on disk: %d", len(records))
        return records, versions

    def start(self) -> None:
        """Keep what changes from now on."""
        self._task = asyncio.get_running_loop().create_task(self._run())
        self._task.add_done_callback(self._note_end)

    def note_change(self) -> None:
        """Have it written soon."""
        self._is_changed.set()

    def forget_past(self) -> None:
        """Leave no earlier state of a record in the file: it held what is a secret."""
        self._is_past_unwanted = True
        self._is_changed.set()

    async def saved(self) -> None:
        """Wait until everything that has been written up to now is durable.

        Raises:
            StorageError: The disk refuses. The records are in force all the same, and other
                servers may have them on disk.
        """
        if self._task is None or self._task.done():
            raise StorageError(f"{FILE_NAME} is not written any more")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(done)
        self._is_changed.set()
        self._is_awaited.set()
        await done

    async def close(self) -> None:
        """Write what is left, and end."""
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
            # Let changes gather, unless somebody waits for one.
            await is_set_within(self._is_awaited, rest_s)
        await self._write_all()

    async def _write_all(self) -> bool:
        """Write all that there is now; False when the disk refuses."""
        waiting, self._waiting = self._waiting, []
        problem: StorageError | None = None
        has_more = True
        while problem is None and has_more and (changes := self._take()):
            # What changes meanwhile is for the next time, or each few would have an fsync.
            has_more = self._replica.external.has_unsaved
            problem = await self._write(changes)
        is_done = problem is None and await self._drop_past()
        if is_done and self._complaints.take_back():
            logger.info("%s can be written again: nothing is lost", FILE_NAME)
        answer(waiting, problem)
        return is_done

    def _take(self) -> dict[str, bytes | None]:
        refused, self._refused = self._refused, {}
        # Names are put again, so that their order is that of the latest changes.
        for name, value in self._replica.external.take_unsaved(VALUES_MAX).items():
            refused.pop(name, None)
            refused[name] = value
        return refused

    async def _write(self, changes: dict[str, bytes | None]) -> StorageError | None:
        try:
            await in_thread(partial(self._journal.commit, changes))
        except OSError as error:
            self._refused = changes
            self._is_changed.set()
            problem = StorageError(f"cannot write {FILE_NAME}: {error.strerror}")
            self._complain(f"{problem}; external records are in memory only until it can")
            return problem
        return None

    async def _drop_past(self) -> bool:
        """Do what `forget_past` has asked for; False when the disk refuses."""
        if not self._is_past_unwanted:
            return True
        # Before it is done: somebody may ask again meanwhile.
        self._is_past_unwanted = False
        try:
            await in_thread(self._journal.forget_past)
        except OSError as error:
            self._is_past_unwanted = True
            self._is_changed.set()
            self._complain(f"{FILE_NAME} still has secrets of earlier records: {error.strerror}")
            return False
        return True

    def _note_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("%s is not written any more", FILE_NAME, exc_info=error)
        answer(self._waiting, StorageError(f"{FILE_NAME} is not written any more"))

    def _complain(self, text: str) -> None:
        if self._complaints.is_due(now=asyncio.get_running_loop().time()):
            logger.error("%s", text)
