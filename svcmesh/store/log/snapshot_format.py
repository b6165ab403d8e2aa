"""The Raft snapshot file format: header, metadata, state, and a SHA-256 of all three.

Snapshots are streamed in chunks, so memory use does not depend on their size. All calls block.
"""

import hashlib
import io
import os
import struct
from collections.abc import Iterable, Iterator
from typing import BinaryIO, Final

import msgpack

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterMeta
from svcmesh.raft.types import LogIndex, Membership, SnapshotMeta, Term

HEADER: Final = b"svcmesh raft snapshot 1\n"
READ_CHUNK_BYTES: Final = 256 * 1024
META_BYTES_MAX: Final = 1024 * 1024

_DIGEST_BYTES: Final = 32
_LENGTH: Final = struct.Struct(">I")


class SnapshotFile:
    """Reader for a Raft snapshot file. As a context manager, it closes the file on exit."""

    def __init__(self, file: BinaryIO) -> None:
        """Read the header and metadata. The checksum is verified later, by `state`.

        Raises:
            DecodeError: The header or metadata is invalid.
        """
        self._file = file
        self.size_bytes = file.seek(0, os.SEEK_END)
        """The size of the entire file."""
        file.seek(0)
        header = file.read(len(HEADER) + _LENGTH.size)
        if not header.startswith(HEADER) or len(header) < len(HEADER) + _LENGTH.size:
            raise DecodeError("raft-snapshot", "not a svcmesh Raft snapshot")
        (length,) = _LENGTH.unpack_from(header, len(HEADER))
        if length > META_BYTES_MAX:
            raise DecodeError("raft-snapshot", "the snapshot metadata is too large")
        packed = file.read(length)
        self._start = len(header) + length
        if self._start + _DIGEST_BYTES > self.size_bytes:
            raise DecodeError("raft-snapshot", "the snapshot is truncated")
        try:
            index, term, members, *cluster_meta = msgpack.unpackb(packed)
            self.meta = SnapshotMeta(
                LogIndex(int(index)),
                Term(int(term)),
                Membership.decode_untrusted(members),
                *map(ClusterMeta.decode_untrusted, cluster_meta),
            )
        except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
            raise DecodeError("raft-snapshot", str(error)) from error
        self._digest = hashlib.sha256(header + packed)

    def __enter__(self) -> SnapshotFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def state(self) -> Iterator[bytes]:
        """Yield the state in chunks. The checksum is verified only after the last chunk.

        Raises:
            DecodeError: The checksum does not match.
        """
        digest = self._digest.copy()
        at, end = self._start, self.size_bytes - _DIGEST_BYTES
        while at < end:
            chunk = self.read(at, min(READ_CHUNK_BYTES, end - at))
            if not chunk:
                break
            digest.update(chunk)
            yield chunk
            at += len(chunk)
        if self.read(end, _DIGEST_BYTES) != digest.digest():
            raise DecodeError("raft-snapshot", "the snapshot checksum is wrong")

    def read(self, at: int, count: int) -> bytes:
        """Return up to `count` raw bytes of the file, starting at offset `at`."""
        self._file.seek(at)
        return self._file.read(count)


def encode_snapshot(meta: SnapshotMeta, state: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the contents of a snapshot file in chunks, ending with the checksum."""
    fields = [meta.index, meta.term, meta.members.encode()]
    if meta.cluster_meta != NO_CLUSTER_META:
        # Versions without cluster metadata cannot read this snapshot, but cannot read the log
        # either.
        fields.append(meta.cluster_meta.encode())
    packed = msgpack.packb(fields)
    digest = hashlib.sha256()
    for part in (HEADER, _LENGTH.pack(len(packed)), packed):
        digest.update(part)
        yield part
    for part in state:
        digest.update(part)
        yield part
    yield digest.digest()


def open_snapshot_bytes(content: bytes) -> SnapshotFile:
    """Open a snapshot that is held in memory.

    Raises:
        DecodeError: The header or metadata is invalid.
    """
    return SnapshotFile(io.BytesIO(content))


def anonymous_file() -> BinaryIO:
    """Return an anonymous temporary file. The caller must close it."""
    from tempfile import TemporaryFile  # most servers never need it

    return TemporaryFile()
