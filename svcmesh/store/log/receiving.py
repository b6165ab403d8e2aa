"""Takes a snapshot of the leader's: its parts, the whole, and how that gets on disk.

What it changes is `server/consensus.py`'s.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, BinaryIO, Final

from msgspec import Struct

from svcmesh.errors import DecodeError, StorageError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.raft.types import ServerId, SnapshotMeta, Term
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.log.snapshot_format import SnapshotFile, nameless_file
from svcmesh.store.log.writer import RaftWriter

logger = logging.getLogger("raft")

SNAPSHOT_BYTES_MAX: Final = 4 * 1024 * 1024 * 1024


class Incoming(Struct):
    """A snapshot that is being received, in a file without a name; whoever has it closes it."""

    sender: ServerId
    term: Term
    file: BinaryIO
    size_bytes: int = 0

    async def load(self, load: Callable[[Iterable[bytes]], Any]) -> tuple[SnapshotFile, Any]:
        """The whole snapshot, and what a state machine's `load` makes of it, on a thread.

        Raises:
            DecodeError: It is none, or damaged.
        """
        snapshot = SnapshotFile(self.file)
        return snapshot, await in_thread(lambda: load(snapshot.state()))


class SnapshotInbox:
    """Puts a snapshot of the leader's together; the latest that was begun, and no other.

    Blocking, and for one thread at a time.
    """

    def __init__(self) -> None:
        self._incoming: Incoming | None = None

    def take(
        self, sender: ServerId, term: Term, offset: int, part: bytes, *, is_last: bool
    ) -> Incoming | bool:
        """Take a part; whether it fits what came before. After the last one, the whole."""
        try:
            if offset == 0:
                self.drop()
                # Without a name: whatever happens, nothing is left behind.
                self._incoming = Incoming(sender, term, nameless_file())
            incoming = self._incoming
            if (
                incoming is None
                or (incoming.sender, incoming.term, incoming.size_bytes) != (sender, term, offset)
                or offset + len(part) > SNAPSHOT_BYTES_MAX
            ):
                return False
            incoming.file.write(part)
            if is_last:
                incoming.file.flush()
        except OSError as error:
            logger.error("a snapshot from %.60r cannot be kept: %s", sender, error.strerror)
            self.drop()
            return False
        incoming.size_bytes += len(part)
        if not is_last:
            return True
        self._incoming = None
        return incoming

    def drop(self) -> None:
        """Forget what has come so far."""
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            # For what is not written yet there may be no room.
            with suppress(OSError):
                incoming.file.close()


class Received(Struct, frozen=True):
    """A snapshot that is on disk."""

    meta: SnapshotMeta
    size_bytes: int
    state: Any
    """What the state machine has loaded from it."""


class SnapshotReceiver:
    """Takes what the leader sends, part by part, until `close`."""

    def __init__(
        self,
        disk: RaftDisk | MemoryDisk,
        writer: RaftWriter,
        load: Callable[[Iterable[bytes]], Any],
    ) -> None:
        """`load` is the state machine's."""
        self._disk, self._writer, self._load = disk, writer, load
        self._inbox, self._lock = SnapshotInbox(), asyncio.Lock()

    async def take(
        self,
        sender: ServerId,
        term: Term,
        offset: int,
        part: bytes,
        *,
        is_last: bool,
        is_news: Callable[[SnapshotMeta], bool],
    ) -> Received | bool:
        """Take a part; whether it was taken. After the last one: the whole, if that `is_news`."""
        async with self._lock:
            take = partial(self._inbox.take, sender, term, offset, part, is_last=is_last)
            incoming = await in_thread(take)
        if isinstance(incoming, bool):
            return incoming
        with incoming.file:
            return await self._keep(incoming, is_news)

    def close(self) -> None:
        """Forget what has come so far."""
        if not self._lock.locked():
            self._inbox.drop()

    async def _keep(
        self, incoming: Incoming, is_news: Callable[[SnapshotMeta], bool]
    ) -> Received | bool:
        try:
            snapshot, state = await incoming.load(self._load)
        except DecodeError as error:
            logger.warning("a snapshot from %.60r was refused: %s", incoming.sender, error)
            return False
        if not is_news(snapshot.meta):
            return True
        try:
            await self._writer.run(
                lambda: self._disk.write_snapshot(snapshot.meta, snapshot.state())
            )
        except StorageError as error:
            logger.error("%s: the leader is to send its snapshot again", error)
            return False
        return Received(snapshot.meta, snapshot.size_bytes, state)
