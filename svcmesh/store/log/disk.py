"""Raft's log and snapshots on disk. Blocking: one thread of the shell writes here.

`log` is a header and frames, each written by itself and on the disk before the next one is begun:

    u32 length | u32 crc32 of the payload | u32 crc32 of the eight bytes before | payload

The payload is msgpack: [term, voted_for, [[index, term, kind, data], ...]]. An entry takes the
place of the one with its index and of all behind it. Behind the last frame may be zeros, which the
next ones are written over: to make a file longer takes a disk more than twice as long, since the
file system has to write that down as well.

A frame that a crash left unfinished at the end was promised to nobody and is cut off. A damaged
frame with whole ones behind it is not our doing: the log is refused, because what is missing may
have been acknowledged.

What somebody deletes while the server runs is written again from what that has in memory: see
`RaftDisk.is_gone`.

`snapshot` is a sealed one (`snapshot_format.py`). `leaving` is there while both are moved into the folder
that it names, because they count no more: a crash or a refusal may come at any moment.
"""

import os
import struct
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Final
from zlib import crc32

import msgpack
import msgspec
from msgspec import Struct

from svcmesh.errors import DecodeError, StorageError
from svcmesh.lib.disk.durable import fsync_folder, is_for_want_of_room, replace_file, write_all
from svcmesh.lib.files import RAFT_LOG, STATE_FILE, read_limited
from svcmesh.raft.log import of_log
from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    ServerId,
    SnapshotMeta,
    Term,
)
from svcmesh.store.log.snapshot_format import SnapshotFile, sealed, sealed_in_memory

LOG_HEADER: Final = b"svcmesh raft log 1\n"
FRAME_BYTES_MAX: Final = 256 * 1024 * 1024
CHUNK_BYTES: Final = 256 * 1024
FRAME_ENTRIES: Final = 1024
FRAME_BYTES: Final = 1024 * 1024
"""More entries are several frames: to pack one holds up every other thread."""
ENTRY_BYTES: Final = 16
"""Of an entry besides its data, about."""
ROOM_BYTES: Final = 256 * 1024
"""The log's file becomes longer by so much at a time."""

LOOK_S: Final = 0.1
"""Between two looks whether the files are still there, as long as there is something to write."""

_FRAME: Final = struct.Struct(">III")


class CorruptLogError(StorageError):
    """The log or snapshot is damaged in a way that may have lost acknowledged writes."""

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(
            f"{path}: {what}. Acknowledged writes may be missing, so this server does not start "
            f"with it. If the other servers are well (svcmesh operator raft list-peers on one of "
            f"them), stop this one, move {path.parent} away, and start it again: it fetches "
            "everything from them. If they are not, keep it, and restore a snapshot."
        )


class LoadedState(Struct, frozen=True):
    """What a server begins with."""

    hard_state: HardState
    snapshot: SnapshotMeta | None
    """None: there is none, and the log begins at 1."""
    entries: tuple[LogEntry, ...]
    warnings: tuple[str, ...]


class RaftDisk:
    """The files of one server, in a folder of their own."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._log = folder / "log"
        self._snapshot = folder / "snapshot"
        self._leaving = folder / "leaving"
        self._snapshot_lock = threading.Lock()
        self._snapshot_index = LogIndex(0)
        self._fd: int | None = None
        self.is_gone = False
        """Whether somebody has deleted a file: a snapshot and then `rewrite` bring all back."""
        self._has_snapshot = False
        self._look_at = 0.0
        self.log_bytes = 0
        """The size of the log, without the room behind it."""
        self._file_bytes = 0
        """The size of the file, with the room behind the log."""
        self._is_outdated = False
        """Whether the log counts no more, beside a later snapshot: the next save replaces it."""

    # -- starting -------------------------------------------------------------------------------

    def load(self) -> LoadedState:
        """Read everything; call it once, first.

        Raises:
            CorruptLogError: Damage that a crash does not explain.
            StorageError: The disk refuses.
        """
        try:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            aside = self._move_aside()
            snapshot = self._load_meta()
            content = read_limited(self._log, RAFT_LOG) if self._log.exists() else b""
            hard_state, entries, sound_bytes = self._parse(content)
            warnings = []
            if aside is not None:
                warnings.append(f"this server starts over; what it had is in {aside}")
            torn_bytes = len(content[sound_bytes:].rstrip(b"\0"))
            if torn_bytes:
                warnings.append(f"{self._log}: {torn_bytes} unfinished bytes cut off")
            if sound_bytes == 0 and snapshot is not None:
                raise CorruptLogError(self._log, "it is missing, or empty, beside a snapshot")
            if sound_bytes == 0 and aside is None and self._has_files():
                warnings.append(
                    f"{self._log} is missing or empty: this server has lost its Raft log "
                    "and starts without data"
                )
            if sound_bytes == 0:
                self._create(HardState(), ())
            else:
                self._open(sound_bytes, is_cut=bool(torn_bytes))
        except OSError as error:
            path = error.filename or self._folder
            raise StorageError(f"cannot read {path}: {error.strerror}") from error
        if snapshot is not None:
            self._snapshot_index, self._has_snapshot = snapshot.index, True
        first_index = self._snapshot_index + 1
        if entries and entries[0].index > first_index:
            raise CorruptLogError(self._log, f"entries from {first_index} on are missing")
        if snapshot is not None and entries and not of_log(snapshot, entries):
            # A crash came between a snapshot of the leader's and the log that begins behind it. Not
            # now: an agent starts on a full disk, too.
            self._is_outdated, entries = True, []
        return LoadedState(hard_state, snapshot, tuple(entries), tuple(warnings))

    def _has_files(self) -> bool:
        """Return whether an earlier run left files. A new log is complete before it is renamed."""
        return any(path.is_file() and path.suffix != ".tmp" for path in self._folder.iterdir())

    def close(self) -> None:
        """Give the file back."""
        fd, self._fd = self._fd, None
        if fd is not None:
            os.close(fd)

    def set_aside(self, name: str) -> None:
        """Have log and snapshot count no more: `rewrite`, or else `load`, moves them into a folder.

        Raises:
            StorageError: The disk refused; nothing has changed.
        """
        try:
            (self._folder / name).mkdir(mode=0o700, exist_ok=True)
            replace_file(self._leaving, name.encode())
        except OSError as error:
            raise StorageError(f"cannot write {self._leaving}: {error.strerror}") from error

    def _move_aside(self) -> Path | None:
        """Move what counts no more, and say where it is; after a failure or a crash, the rest."""
        if not self._leaving.exists():
            return None
        with self._snapshot_lock:
            fsync_folder(self._folder)
            aside = self._folder / read_limited(self._leaving, STATE_FILE).decode()
            for path in (self._snapshot, self._log):
                if path.exists():
                    path.replace(aside / path.name)
            fsync_folder(aside)
            fsync_folder(self._folder)
            # A new log that is there before this has gone would be moved, too.
            self._leaving.unlink()
            fsync_folder(self._folder)
            self._snapshot_index, self._has_snapshot = LogIndex(0), False
        return aside

    # -- the log --------------------------------------------------------------------------------

    def append(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Write a save, and wait until it would survive a crash.

        Raises:
            StorageError: The disk refused. A part may be there: only the same save may be written
                next.
        """
        if self._is_outdated:
            self.rewrite(hard_state, entries)
            return
        assert self._fd is not None
        try:
            for frame in _frames_of(hard_state, entries):
                end = self.log_bytes + len(frame)
                room = bytes(-end % ROOM_BYTES) if end > self._file_bytes else b""
                _write_at(self._fd, frame + room, self.log_bytes)
                self.log_bytes, self._file_bytes = end, max(end + len(room), self._file_bytes)
            if (now := time.monotonic()) >= self._look_at:
                self._look_at = now + LOOK_S
                files = (self._log, self._snapshot) if self._has_snapshot else (self._log,)
                self.is_gone = not all(map(Path.exists, files))
        except OSError as error:
            raise StorageError(f"cannot write {self._log}: {error.strerror}") from error

    def rewrite(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Put a log of these entries in the old one's place.

        Those that a snapshot covers are for followers that lag: without room they are left out.

        Raises:
            StorageError: The disk refused; the old log is there still.
        """
        try:
            self.close()
            self._move_aside()
            try:
                self._create(hard_state, entries)
            except OSError as error:
                needed = [one for one in entries if one.index > self._snapshot_index]
                if not is_for_want_of_room(error) or len(needed) == len(entries):
                    raise
                self._create(hard_state, needed)
        except OSError as error:
            raise StorageError(f"cannot write {self._log}: {error.strerror}") from error

    def _create(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        beside = self._folder / "log.tmp"
        size_bytes = _write_file(beside, chain([LOG_HEADER], _frames_of(hard_state, entries)))
        beside.replace(self._log)
        fsync_folder(self._folder)
        self._open(size_bytes, is_cut=False)
        self.is_gone = self._is_outdated = False

    def _open(self, size_bytes: int, *, is_cut: bool) -> None:
        # With O_DSYNC a write returns when it would survive a crash: that is one call, and so one
        # wait for the interpreter, where an fsync behind it makes two.
        self._fd = os.open(self._log, os.O_WRONLY | os.O_CLOEXEC | os.O_DSYNC)
        if is_cut:
            os.ftruncate(self._fd, size_bytes)
            os.fsync(self._fd)
        self.log_bytes, self._file_bytes = size_bytes, os.fstat(self._fd).st_size

    def _parse(self, content: bytes) -> tuple[HardState, list[LogEntry], int]:
        """What the log says, and how many bytes of it are sound; 0 when there is no log yet."""
        hard_state, entries = HardState(), list[LogEntry]()
        if not content.startswith(LOG_HEADER):
            if LOG_HEADER.startswith(content):
                return hard_state, entries, 0
            raise CorruptLogError(self._log, "this is no log")
        at, end = len(LOG_HEADER), len(content.rstrip(b"\0"))
        while at < end:
            payload = _payload_at(content, at)
            if payload is None:
                if _has_frame_behind(content, at + 1):
                    raise CorruptLogError(self._log, f"damaged at byte {at}")
                break
            hard_state, news = _decode_payload(payload, self._log)
            if news:
                first = news[0].index
                if entries and first > entries[-1].index + 1:
                    raise CorruptLogError(self._log, f"a gap before entry {first}")
                replace_entries(entries, news)
            at += _FRAME.size + len(payload)
        return hard_state, entries, at

    # -- snapshots ------------------------------------------------------------------------------

    def write_snapshot(self, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
        """Put a snapshot in the older one's place; one that is older itself changes nothing.

        May be called on another thread than the rest.

        Raises:
            StorageError: The disk refused; the older one is there still.
        """
        beside = self._folder / "snapshot.tmp"
        try:
            with self._snapshot_lock:
                if meta.index < self._snapshot_index:
                    return
                self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                _write_file(beside, sealed(meta, state))
                beside.replace(self._snapshot)
                fsync_folder(self._folder)
                self._snapshot_index, self._has_snapshot = meta.index, True
        except OSError as error:
            raise StorageError(f"cannot write {self._snapshot}: {error.strerror}") from error

    def open_snapshot(self) -> SnapshotFile:
        """The latest snapshot, to be read and closed.

        Raises:
            CorruptLogError: It is none; damage further on shows when the state is read.
            StorageError: There is none, or the disk refuses.
        """
        try:
            file = self._snapshot.open("rb")
        except OSError as error:
            raise StorageError(f"cannot read {self._snapshot}: {error.strerror}") from error
        try:
            return SnapshotFile(file)
        except DecodeError as error:
            file.close()
            raise self.corrupt_snapshot(error) from error

    def corrupt_snapshot(self, error: DecodeError) -> StorageError:
        """What to say when reading the snapshot has failed."""
        return CorruptLogError(self._snapshot, str(error))

    def _load_meta(self) -> SnapshotMeta | None:
        if not self._snapshot.exists():
            return None
        with self.open_snapshot() as snapshot:
            return snapshot.meta


class MemoryDisk:
    """The same without a disk, for `-dev`: nothing survives, nothing fails."""

    is_gone = False

    def __init__(self) -> None:
        self.log_bytes = 0
        self._content: bytes | None = None

    def load(self) -> LoadedState:
        """There is never anything."""
        return LoadedState(HardState(), None, (), ())

    def close(self) -> None:
        """Forget."""
        self._content = None

    def append(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Count."""
        self.log_bytes += sum(ENTRY_BYTES + len(entry.data) for entry in entries)

    def set_aside(self, name: str) -> None:
        """Forget."""
        self._content, self.log_bytes = None, 0

    def rewrite(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Count anew."""
        self.log_bytes = 0
        self.append(hard_state, entries)

    def write_snapshot(self, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
        """Keep it in memory."""
        self._content = b"".join(sealed(meta, state))

    def open_snapshot(self) -> SnapshotFile:
        """The latest one.

        Raises:
            StorageError: There is none.
        """
        if self._content is None:
            raise StorageError("there is no snapshot")
        return sealed_in_memory(self._content)

    def corrupt_snapshot(self, error: DecodeError) -> StorageError:
        """What to say when reading the snapshot has failed."""
        return StorageError(str(error))


def replace_entries(entries: list[LogEntry], news: Sequence[LogEntry]) -> None:
    """Put `news` in the place of those with their indexes, and of all behind them."""
    if entries and news:
        del entries[max(0, news[0].index - entries[0].index) :]
    entries += news


def frame_of(hard_state: HardState, entries: Sequence[LogEntry]) -> bytes:
    """Entries as they stand in the log."""
    payload = msgspec.msgpack.encode([hard_state.term, hard_state.voted_for, entries])
    start = struct.pack(">II", len(payload), crc32(payload))
    return bytes(start + struct.pack(">I", crc32(start)) + payload)


def _frames_of(hard_state: HardState, entries: Sequence[LogEntry]) -> Iterator[bytes]:
    """Entries in frames of a bounded size, and at least one frame."""
    first, size_bytes = 0, 0
    for position, entry in enumerate(entries):
        size_bytes += len(entry.data)
        if size_bytes > FRAME_BYTES or position - first >= FRAME_ENTRIES:
            if position > first:
                yield frame_of(hard_state, entries[first:position])
            first, size_bytes = position, len(entry.data)
    yield frame_of(hard_state, entries[first:])


def _payload_at(content: bytes, at: int) -> bytes | None:
    """The payload of the frame that begins at `at`; None when there is no whole one."""
    if at + _FRAME.size > len(content):
        return None
    length, checksum, header_checksum = _FRAME.unpack_from(content, at)
    if header_checksum != crc32(content[at : at + 8]) or length > FRAME_BYTES_MAX:
        return None
    payload = content[at + _FRAME.size : at + _FRAME.size + length]
    return payload if len(payload) == length and crc32(payload) == checksum else None


def _has_frame_behind(content: bytes, start: int) -> bool:
    for at in range(start, len(content) - _FRAME.size):
        length, _, header_checksum = _FRAME.unpack_from(content, at)
        # Most places fail here, cheaply.
        if (
            at + _FRAME.size + length <= len(content)
            and header_checksum == crc32(content[at : at + 8])
            and _payload_at(content, at) is not None
        ):
            return True
    return False


def _decode_payload(payload: bytes, path: Path) -> tuple[HardState, list[LogEntry]]:
    try:
        term, voted_for, entries = msgpack.unpackb(payload)
        decoded = [
            LogEntry(LogIndex(index), Term(entry_term), EntryKind(kind), data)
            for index, entry_term, kind, data in entries
        ]
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        # The checksum holds, so this was written by another program, or a newer one.
        raise CorruptLogError(path, f"a frame that this version cannot read ({error})") from error
    return HardState(Term(term), ServerId(voted_for) if voted_for else None), decoded


def _write_file(path: Path, parts: Iterable[bytes]) -> int:
    """Write a file, and give its size; nothing of it is left unless all is written."""
    size_bytes = 0
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        for part in parts:
            write_all(fd, part)
            size_bytes += len(part)
        os.fsync(fd)
    except BaseException:
        # Others need the room.
        path.unlink(missing_ok=True)
        raise
    finally:
        os.close(fd)
    return size_bytes


def _write_at(fd: int, data: bytes, at: int) -> None:
    # One call as a rule: after each the thread may have to wait for the interpreter.
    left = memoryview(data)
    while left:
        count = os.pwrite(fd, left, at)
        left, at = left[count:], at + count
