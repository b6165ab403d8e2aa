"""The log of changes on disk: a file that is appended to, and written anew when it is long.

Its first line has two times that are written over in place: when it began, and until when the agent
has been there. A line is a change with its checksum; the one that is no list has all tallies. A
torn end, damaged lines and kinds of later releases are passed over. Blocking.
"""

import logging
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec
from msgspec import Struct

from svcmesh.catalog.view.change_log import Change
from svcmesh.diagnostics.history.inventory import Tallies, applied
from svcmesh.lib.disk.durable import fsync_folder, replace_file, write_all
from svcmesh.lib.files import STATE_FILE, read_limited

logger = logging.getLogger("agent")

FILE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Before it gets longer the file is written anew, for a moment beside the old one."""
KEPT_BYTES_MAX: Final = FILE_BYTES_MAX * 3 // 4
"""So much of it is taken over then, the latest."""

_HEADER: Final = b"svcmesh changes 1 since %010d until %010d\n"
_SIZE: Final = len(_HEADER % (0, 0))
_SINCE, _UNTIL = slice(24, 34), slice(41, 51)
_CRC: Final = 8

_read_change: Final = msgspec.json.Decoder(Change).decode
_read_tallies: Final = msgspec.json.Decoder(dict[str, str]).decode
_write: Final = msgspec.json.Encoder().encode


class Earlier(Struct, frozen=True):
    """What earlier runs have left."""

    began_utc: float
    until_utc: float
    """When an agent was there last."""
    changes: list[Change]
    tallies: Tallies


class ChangeLogFile:
    """One agent's file. Whoever writes waits for it to be on disk."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size_bytes = 0
        """Of what is sound; the next lines go behind it. 0: there is no file to go on with."""

    def load(self) -> Earlier | None:
        """Read it; None: there is nothing to read.

        Raises:
            OSError: The disk refuses.
        """
        try:
            content = read_limited(self._path, STATE_FILE)
        except FileNotFoundError:
            return None
        head, lines = content[:_SIZE], content[_SIZE:].split(b"\n")
        try:
            since_utc, until_utc = float(head[_SINCE]), float(head[_UNTIL])
        except ValueError:
            logger.warning("%s is empty or damaged: the history of changes is lost", self._path)
            return None
        changes, begin = list[Change](), 0
        tallies: Tallies = {}
        for line in lines[:-1]:
            text = line[_CRC + 1 :]
            if line[:_CRC] != b"%08x" % crc32(text):
                continue
            try:
                if text.startswith(b"{"):
                    tallies, begin = _read_tallies(text), len(changes)
                else:
                    changes.append(_read_change(text))
            except msgspec.MsgspecError:
                continue
        self._size_bytes = len(content) - len(lines[-1])
        return Earlier(since_utc, until_utc, changes, applied(tallies, changes[begin:]))

    def append(self, changes: Iterable[Change], until_utc: float) -> bool:
        """Add changes; without any, say only until when the agent has been there.

        False: there is no file, or no room in it. It has to be written anew, with `replace`.

        Raises:
            OSError: The disk refuses. The next call writes over what is there by half.
        """
        lines = b"".join(map(_line, changes))
        if not _SIZE <= self._size_bytes <= FILE_BYTES_MAX - len(lines):
            return False
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        try:
            if lines:
                os.lseek(fd, self._size_bytes, os.SEEK_SET)
                write_all(fd, lines)
                os.ftruncate(fd, self._size_bytes + len(lines))
            os.pwrite(fd, b"%010d" % until_utc, _UNTIL.start)
            if lines:
                os.fsync(fd)
        finally:
            os.close(fd)
        self._size_bytes += len(lines)
        return True

    def replace(
        self, changes: Iterable[Change], tallies: Tallies, since_utc: float, until_utc: float
    ) -> None:
        """Write it anew: the latest of these changes, and all tallies.

        Raises:
            OSError: The disk refuses. The file is as it was.
        """
        last = _line({key: tally for key, tally in tallies.items() if _is_text(key)})
        size_bytes = 0
        lines: list[bytes] = []
        for line in reversed([_line(one) for one in changes]):
            size_bytes += len(line)
            if size_bytes > KEPT_BYTES_MAX:
                break
            lines.append(line)
        content = b"".join([_HEADER % (since_utc, until_utc), *reversed(lines), last])
        replace_file(self._path, content)
        fsync_folder(self._path.parent)
        self._size_bytes = len(content)


def _line(value: Change | Tallies) -> bytes:
    """Nothing for what has the name of a node that is no text: gossip carries any bytes."""
    try:
        text = _write(value)
    except UnicodeEncodeError:
        return b""
    return b"%08x %s\n" % (crc32(text), text)


def _is_text(name: str) -> bool:
    try:
        name.encode()
    except UnicodeEncodeError:
        return False
    return True
