"""Receives a snapshot from the Raft leader in chunks, verifies it and writes it to disk.

`server/consensus.py` installs the snapshot.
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
from svcmesh.lib.loop.write_steps import must_finish
from svcmesh.raft.types import ServerId, SnapshotMeta, Term
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.log.snapshot_format import SnapshotFile, anonymous_file
from svcmesh.store.log.writer import RaftWriter

logger = logging.getLogger("raft")

SNAPSHOT_BYTES_MAX: Final = 4 * 1024 * 1024 * 1024


class Incoming(Struct):
    """A snapshot being received into an anonymous temporary file, which the owner must close."""

    sender: ServerId
    term: Term
    file: BinaryIO
    size_bytes: int = 0

    async def load(self, load: Callable[[Iterable[bytes]], Any]) -> tuple[SnapshotFile, Any]:
        """Decode the snapshot's state by calling `load` on its chunks in a worker thread.

        Return the opened snapshot and the result of `load`.

        Raises:
            DecodeError: The snapshot is malformed or corrupt.
        """
        snapshot = SnapshotFile(self.file)
        return snapshot, await in_thread(lambda: load(snapshot.state()))


class SnapshotInbox:
    """Assembles snapshot chunks from the leader. A new transfer discards the previous one.

    Methods block and are not thread-safe.
    """

    def __init__(self) -> None:
        self._incoming: Incoming | None = None

    def add_chunk(
        self, sender: ServerId, term: Term, offset: int, part: bytes, *, is_last: bool
    ) -> Incoming | bool:
        """Append a chunk to the snapshot being received. Offset 0 starts a new snapshot.

        Return the complete snapshot after the last chunk, and True after any other. Return False if
        the chunk is out of sequence, exceeds the size limit, or cannot be written.
        """
        try:
            if offset == 0:
                self.drop()
                # An anonymous file leaves nothing behind after a crash.
                self._incoming = Incoming(sender, term, anonymous_file())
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
            logger.error("failed to store the snapshot from %.60r: %s", sender, error.strerror)
            self.drop()
            return False
        incoming.size_bytes += len(part)
        if not is_last:
            return True
        self._incoming = None
        return incoming

    def drop(self) -> None:
        """Discard the partially received snapshot."""
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            # Closing flushes buffered data, which fails if the disk is full.
            with suppress(OSError):
                incoming.file.close()


class Received(Struct, frozen=True):
    """A snapshot from the leader that has been verified and written to disk."""

    meta: SnapshotMeta
    size_bytes: int
    state: Any
    """The result of the state machine's `load`."""


class SnapshotReceiver:
    """Receives snapshot chunks from the leader and persists each complete snapshot."""

    def __init__(
        self,
        disk: RaftDisk | MemoryDisk,
        writer: RaftWriter,
        load: Callable[[Iterable[bytes]], Any],
    ) -> None:
        """Create the receiver. `load` is the state machine's snapshot decoder."""
        self._disk, self._writer, self._load = disk, writer, load
        self._inbox, self._lock = SnapshotInbox(), asyncio.Lock()

    async def receive_chunk(
        self,
        sender: ServerId,
        term: Term,
        offset: int,
        part: bytes,
        *,
        is_last: bool,
        is_newer: Callable[[SnapshotMeta], bool],
    ) -> Received | bool:
        """Receive one chunk of a snapshot from the leader, and return whether it was accepted.

        After the last chunk, the snapshot is verified. If `is_newer` returns True for it, it is
        written to disk and returned instead of True, for the caller to install.
        """
        async with self._lock:
            write_chunk = partial(
                self._inbox.add_chunk, sender, term, offset, part, is_last=is_last
            )
            incoming = await in_thread(write_chunk)
        if isinstance(incoming, bool):
            return incoming
        with incoming.file:
            return await self._persist(incoming, is_newer)

    def close(self) -> None:
        """Discard any partially received snapshot, unless a chunk is being written."""
        if not self._lock.locked():
            self._inbox.drop()

    async def _persist(
        self, incoming: Incoming, is_newer: Callable[[SnapshotMeta], bool]
    ) -> Received | bool:
        try:
            snapshot, state = await incoming.load(self._load)
        except DecodeError as error:
            logger.warning("rejected an invalid snapshot from %.60r: %s", incoming.sender, error)
            return False
        if not is_newer(snapshot.meta):
            return True
        must_finish()  # A snapshot that is on disk must also be installed.
        try:
            await self._writer.run(
                lambda: self._disk.write_snapshot(snapshot.meta, snapshot.state())
            )
        except StorageError as error:
            logger.error("%s: the leader will have to resend its snapshot", error)
            return False
        return Received(snapshot.meta, snapshot.size_bytes, state)
