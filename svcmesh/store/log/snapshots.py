"""Raft's snapshots in the shell: when one is made and how, and how a follower gets it.

The state is taken in parts on the loop and written on another thread, so nothing waits for it. How
the follower takes it is `receiving.py`'s.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final, Protocol

from svcmesh.errors import StorageError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.raft.effects import SendSnapshot
from svcmesh.raft.log import RaftLog
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import LogIndex, SnapshotMeta
from svcmesh.store.log.disk import CHUNK_BYTES, MemoryDisk, RaftDisk
from svcmesh.store.log.on_loop import OnLoop
from svcmesh.store.log.snapshot_format import SnapshotFile, nameless_file, sealed
from svcmesh.store.log.writer import RaftWriter
from svcmesh.store.results import NoLeaderError

logger = logging.getLogger("raft")

SNAPSHOT_ENTRIES: Final = 16_384
"""Entries applied since the last snapshot before there is a new one ..."""
SNAPSHOT_LOG_BYTES: Final = 4 * 1024 * 1024
"""... if the log has grown to this, and to half the size of the snapshot."""
TRAILING_ENTRIES: Final = 4096
TRAILING_BYTES: Final = 16 * 1024 * 1024
"""Entries kept for followers that lag a little, and their bytes."""
LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""A log of this size, and half the snapshot's, is too long however few entries it has."""
RESTORING_BYTES_MAX: Final = 4 * LOG_BYTES_MAX
"""The same while another state is being restored, which is in the log."""

REFUSED_REST_S: Final = 30
"""After the disk has refused a snapshot."""


class SnapshotParts(Protocol):
    """How parts of a snapshot reach another server."""

    async def send_snapshot_part(
        self, ask: SendSnapshot, offset: int, part: bytes, *, is_last: bool
    ) -> bool:
        """Bring a part of a snapshot to whom it was asked for; False when that failed."""


class SnapshotOwner(Protocol):
    """The server whose snapshots these are."""

    raft: Raft

    @property
    def applied(self) -> LogIndex:
        """The last entry in the state machine."""

    async def whole(self) -> None:
        """Return when `freeze` has no entry to finish first, which may take long.

        Raises:
            NoLeaderError: It has stopped.
        """

    def freeze(self) -> tuple[SnapshotMeta, Iterator[bytes]]:
        """What is applied: which state that is, and its parts, which are taken on the loop."""

    @property
    def is_restoring(self) -> bool:
        """Whether another state is on its way that will take the place of this one."""

    @property
    def takes_part(self) -> bool:
        """Whether it runs, and its disk can be written."""


class SnapshotMaker:
    """Makes a server's snapshots, and sends the latest. Its methods belong to the loop."""

    def __init__(
        self,
        replica: SnapshotOwner,
        disk: RaftDisk | MemoryDisk,
        writer: RaftWriter,
        on_loop: OnLoop,
    ) -> None:
        self.size_bytes = 0
        """Of the latest one, if this run has seen it."""
        self._replica, self._disk, self._writer = replica, disk, writer
        self._on_loop, self._loop = on_loop, asyncio.get_running_loop()
        self._is_making = False
        self._rests_until = 0.0

    @property
    def is_due(self) -> bool:
        """Whether the log is long enough for a new one."""
        raft, log_bytes = self._replica.raft, self._disk.log_bytes
        applied_since = self._replica.applied - raft.log.snapshot.index
        worth_bytes = self.size_bytes // 2
        if applied_since <= 0:
            return False
        if self._disk.is_gone:
            return True
        is_long = log_bytes > max(LOG_BYTES_MAX, worth_bytes) or (
            applied_since >= SNAPSHOT_ENTRIES and log_bytes > max(SNAPSHOT_LOG_BYTES, worth_bytes)
        )
        # There would be both states in one that is made while another is restored, and a moment
        # later only one counts.
        return is_long and (log_bytes > RESTORING_BYTES_MAX or not self._replica.is_restoring)

    def begin_if_due(self) -> bool:
        """Whether the caller is to run `make` now, as a task."""
        if self._is_making or not self.is_due or self._loop.time() < self._rests_until:
            return False
        self._is_making = True
        return True

    async def make(self) -> None:
        """Make one, and another for as long as what was applied meanwhile makes it due.

        The next entry would see to that too, but it may be long in coming.
        """
        try:
            while self._replica.takes_part and self.is_due:
                await self._make_one()
        except StorageError as error:
            # The log goes on growing; the next one may succeed.
            logger.error("no snapshot: %s; the next try is in %d seconds", error, REFUSED_REST_S)
            self._rests_until = self._loop.time() + REFUSED_REST_S
        except NoLeaderError:
            logger.debug("no snapshot: this server has stopped")
        finally:
            self._is_making = False

    async def _make_one(self) -> None:
        replica = self._replica
        if self._disk.is_gone:
            logger.error("files of this server below raft/ were deleted: all is written anew")
        await replica.whole()
        raft = replica.raft
        meta, parts = replica.freeze()

        def parts_while_ours() -> Iterator[bytes]:
            for part in parts:
                if replica.raft is not raft:
                    raise StorageError("this server has begun anew meanwhile")
                yield part

        state = self._on_loop.parts(parts_while_ours())
        sizes: list[int] = []
        began_at = self._loop.time()
        await self._writer.run(
            lambda: self._disk.write_snapshot(meta, _counted(state, sizes)), in_order=False
        )
        # A later one may have come from the leader meanwhile.
        is_late = replica.raft is not raft or meta.index <= raft.log.snapshot.index
        if is_late or not replica.takes_part:
            return
        raft.compact(meta.index, trailing=trailing_entries(raft.log, meta.index))
        self.size_bytes = sum(sizes)
        self.rewrite_log()
        # Only then its size says whether the next one is due.
        await self._writer.run(_nothing)
        logger.info(
            "snapshot: index=%d bytes=%d seconds=%.2f",
            meta.index, self.size_bytes, self._loop.time() - began_at,
        )  # fmt: skip

    def rewrite_log(self) -> None:
        """Have the log on disk begin where the one in memory does."""
        raft = self._replica.raft
        log = raft.log
        entries = tuple(log.between(LogIndex(log.first_index - 1), log.last_index))
        self._writer.rewrite(raft.hard_state, entries)

    async def send(self, ask: SendSnapshot, transport: SnapshotParts) -> tuple[LogIndex, bool]:
        """Bring the latest one to a follower: which it was, and whether all of it was taken."""
        index = LogIndex(0)
        try:
            with await in_thread(self._open) as snapshot:
                index, size_bytes = snapshot.meta.index, snapshot.size_bytes
                for offset in range(0, size_bytes, CHUNK_BYTES):
                    part = await in_thread(partial(snapshot.read, offset, CHUNK_BYTES))
                    is_last = offset + CHUNK_BYTES >= size_bytes
                    if not await transport.send_snapshot_part(ask, offset, part, is_last=is_last):
                        return index, False
        except (StorageError, OSError) as error:
            logger.error("no snapshot for %s: %s", ask.to, error)
            return index, False
        return index, True

    def _open(self) -> SnapshotFile:
        """The latest snapshot; on a thread. One is made if there is none with the group's name.

        Whoever is asked for one has nothing of the log then.
        """
        replica = self._replica
        log = replica.raft.log
        if log.snapshot.index and log.snapshot.charter.group == log.charter.group:
            return self._disk.open_snapshot()

        meta, parts = self._on_loop.call(replica.freeze)
        file = nameless_file()
        for part in sealed(meta, self._on_loop.parts(parts)):
            file.write(part)
        return SnapshotFile(file)


def trailing_entries(log: RaftLog, index: LogIndex) -> int:
    """How many entries up to `index` are kept for followers that lag."""
    size = 0
    first = max(log.first_index, LogIndex(index - TRAILING_ENTRIES + 1))
    entries = log.between(LogIndex(first - 1), index)
    for count, entry in enumerate(reversed(entries)):
        size += len(entry.data)
        if size > TRAILING_BYTES:
            return count
    return len(entries)


def _nothing() -> None:
    """A job by which all before it is known to be done."""


def _counted(parts: Iterable[bytes], sizes: list[int]) -> Iterable[bytes]:
    for part in parts:
        sizes.append(len(part))
        yield part
