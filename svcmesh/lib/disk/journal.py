"""An append-only file of named values: one write and one fsync for any number of changes.

Registrations come by the thousand; a file each would cost an fsync each. A line is a change:

    crc32 name value        the name now has this value (8 hex digits, no space in the name)
    crc32 name -            the name is forgotten

The later line of a name wins. The file is written anew when most of its lines are superseded. A
line cut short by a crash is cut off at the next start: nobody was told that it was kept. A damaged
line in the middle is skipped, and the file as it was found set aside. One that somebody else has
deleted or changed meanwhile is written anew, with all that was kept. Blocking.
"""

import logging
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final
from zlib import crc32

from svcmesh.lib.disk.durable import fsync_folder, replace_file, write_all
from svcmesh.lib.files import STATE_FILE, read_limited

logger = logging.getLogger("agent")

HEADER: Final = b"svcmesh journal 1\n"
_FORGOTTEN: Final = b"-"
_CRC_DIGITS: Final = 8

SUPERSEDED_MIN: Final = 1000
"""So many superseded lines may stand in a small file before it is written anew."""


class Journal:
    """The values of one file, by name.

    Names are without spaces, values without line ends and other than `-`. Not for two writers.
    Invariant: the file has `_size_bytes`, all of them whole lines that were fsynced, and they say
    `values`; or `_is_sound` is False, and it is written anew before the next change.
    """

    def __init__(self, path: Path, *, contents: str = "values") -> None:
        """`contents` describes the values in warnings."""
        self._path = path
        self._all_lost = f"any {contents} that it held are lost"
        self.warnings: list[str] = []
        """What was wrong with the file when it was read."""
        self.has_lost_data = False
        """Whether committed changes were lost. An unfinished last line was never committed."""
        self.values: dict[str, bytes] = {}
        """What is kept now."""
        self._lines = 0
        self._size_bytes = 0
        self._is_sound = False

    def load(self, *, is_expected: bool = False) -> dict[str, bytes]:
        """Read the file, or make it; call it once, first. Gives `values`.

        `is_expected` means that an earlier run created the file, so its absence is a loss.

        Raises:
            OSError: It cannot be read or made, or a damaged one cannot be set aside.
        """
        try:
            content = read_limited(self._path, STATE_FILE)
        except FileNotFoundError:
            if is_expected:
                self.has_lost_data = True
                self.warnings.append(f"{self._path.name} is missing: {self._all_lost}")
            # Now, and not with the first change, which would wait for three fsyncs instead of one.
            self._rewrite()
            return self.values
        self.values, damaged = _parse(content)
        torn_bytes = len(content) - content.rfind(b"\n") - 1
        self.has_lost_data = damaged > 0 or not content.startswith(HEADER)
        if damaged:
            aside = self._path.with_name(self._path.name + ".corrupt")
            aside.write_bytes(content)
            self.warnings.append(
                f"{self._path.name}: {damaged} damaged lines skipped; set aside as {aside.name}"
            )
        elif self.has_lost_data:
            # A new journal gets its header before it gets its name, so this is not a first start.
            self.warnings.append(f"{self._path.name} is empty or truncated: {self._all_lost}")
        elif torn_bytes:
            self.warnings.append(f"{self._path.name}: an unfinished last line was cut off")
        self._lines = content.count(b"\n")
        self._size_bytes = len(content)
        self._is_sound = content.startswith(HEADER) and not damaged and not torn_bytes
        return self.values

    def commit(self, changes: Mapping[str, bytes | None]) -> None:
        """Make all changes durable: a value replaces, None forgets.

        Raises:
            OSError: The disk refused; a part of the changes may have been kept.
        """
        if self._is_sound and not self._is_as_written():
            logger.warning("data_dir: %s was deleted or changed; it is written anew", self._path)
            self._is_sound = False
        if not self._is_sound or self._lines > 2 * len(self.values) + SUPERSEDED_MIN:
            self._rewrite()
        data = b"".join(_line(name, value) for name, value in changes.items())
        self._is_sound = False
        fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        try:
            write_all(fd, data)
            os.fdatasync(fd)
        except OSError:
            # What a failed write or fsync has left is unknown.
            os.ftruncate(fd, self._size_bytes)
            raise
        finally:
            os.close(fd)
        self._is_sound = True
        self._size_bytes += len(data)
        self._lines += len(changes)
        change(self.values, changes)

    def forget_past(self) -> None:
        """Leave nothing in the file but what holds now.

        Raises:
            OSError: The disk refused. What holds is kept.
        """
        if self._lines > len(self.values) + 1:
            self._rewrite()

    def _is_as_written(self) -> bool:
        try:
            return self._path.stat().st_size == self._size_bytes
        except FileNotFoundError:
            return False

    def _rewrite(self) -> None:
        """Write what holds to a new file and put it in the old one's place."""
        content = HEADER + b"".join(_line(name, value) for name, value in self.values.items())
        replace_file(self._path, content)
        fsync_folder(self._path.parent)
        self._lines, self._size_bytes, self._is_sound = len(self.values) + 1, len(content), True


def change(values: dict[str, bytes], changes: Mapping[str, bytes | None]) -> None:
    """Replace values by name; None forgets one."""
    for name, value in changes.items():
        if value is None:
            values.pop(name, None)
        else:
            values[name] = value


def _line(name: str, value: bytes | None) -> bytes:
    text = b"%s %s" % (name.encode(), _FORGOTTEN if value is None else value)
    return b"%08x %s\n" % (crc32(text), text)


def _parse(content: bytes) -> tuple[dict[str, bytes], int]:
    """The values, and how many lines with an end are damaged."""
    lines: Iterable[bytes] = content.split(b"\n")[:-1]
    values: dict[str, bytes] = {}
    damaged = 0
    if content and not content.startswith(HEADER):
        # Cut before its first line was whole, or no journal at all.
        damaged += b"\n" in content
    for line in lines:
        if line == HEADER[:-1]:
            continue
        text = line[_CRC_DIGITS + 1 :]
        name, space, value = text.partition(b" ")
        if not space or line != b"%08x %s" % (crc32(text), text):
            damaged += 1
        elif value == _FORGOTTEN:
            values.pop(name.decode(errors="replace"), None)
        else:
            values[name.decode(errors="replace")] = value
    return values, damaged
