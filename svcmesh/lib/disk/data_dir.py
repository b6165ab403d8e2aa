"""The agent's data directory: files that are replaced whole, and a journal for what comes in bulk.

A file is written beside the old one, fsynced, renamed, and its folder fsynced: a crash at any
instant leaves the old or the new content. What is kept by the thousand is lines of one journal
(`journal.py`). What stands in all of them is known to whoever writes it; what its reader cannot
take is set aside as `NAME.corrupt`, and the rest loads. If somebody deletes everything while the
agent runs, the next write brings all of it back: the agent would return as another node otherwise.

With no folder (`-dev`) everything stays in memory. Blocking: the asyncio side is in
`group_commit.py`.
"""

import fcntl
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from svcmesh.errors import StorageError
from svcmesh.lib.disk.durable import fsync_folder, is_for_want_of_room, replace_file, write_all
from svcmesh.lib.disk.journal import Journal, change
from svcmesh.lib.files import STATE_FILE, read_limited, read_stream

logger = logging.getLogger("agent")

T = TypeVar("T")

Plan = dict[str, bytes | None]
"""What is to be on disk: content by name; None removes it."""


class DataDir:
    """One agent's data directory, held under a lock from opening to closing."""

    def __init__(self, root: Path | None, *, journaled: Sequence[str] = ()) -> None:
        """Open, creating what is missing. Names that begin as in `journaled` are in the journal.

        Raises:
            StorageError: Not writable, or in use by another agent.
        """
        self.root = root
        self._journaled = tuple(journaled)
        self.warnings: list[str] = []
        """What was found while loading, for the log."""
        self.losses: list[str] = []
        """What of it has cost something that was kept."""
        self._memory: dict[str, bytes] = {}
        """What the journal has; without a folder, everything."""
        self._files: dict[str, bytes] = {}
        """What the files have that were read or written."""
        self._deleted: Plan = {}
        """What is to be written again, as somebody has deleted it."""
        self._lock_fd: int | None = None
        self.is_new = True
        """Whether no agent has run with this directory before."""
        if root is None:
            return
        self._lock(root)
        self._journal = Journal(root / "registrations.journal", contents="services and checks")
        try:
            # Every run writes `epoch`, after it has created the journal.
            self.is_new = not (root / "epoch").exists()
            self._memory = self._journal.load(is_expected=not self.is_new)
        except OSError as error:
            raise StorageError(f"cannot open the registrations: {_failure(error, root)}") from error
        self.warnings += self._journal.warnings
        if self._journal.has_lost_data:
            self.losses += self._journal.warnings

    def _lock(self, root: Path) -> None:
        try:
            for folder in (root, root / "serf"):
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            fd = _locked(root / "lock")
        except BlockingIOError as error:
            holder = read_limited(root / "lock", STATE_FILE).decode(errors="replace").strip()
            by = f" (process {holder})" if holder else ""
            raise StorageError(f"data_dir {root}: in use by another agent{by}") from error
        except OSError as error:
            raise StorageError(f"data_dir {_failure(error, root)}") from error
        self.close()
        self._lock_fd = fd

    def close(self) -> None:
        """Release the lock. Nothing may be written afterwards."""
        if self._lock_fd is not None:
            os.close(self._lock_fd)
            self._lock_fd = None

    def load(self, name: str, parse: Callable[[bytes], T]) -> T | None:
        """Read what is kept under a name; None when there is nothing, or nothing readable.

        `parse` raises ValueError for what it cannot read: that is set aside.

        Raises:
            StorageError: The disk refuses.
        """
        raw = self._read(name)
        if raw is None:
            return None
        try:
            found = parse(raw)
        except ValueError as error:
            self._set_aside(name, error)
            return None
        if name not in self._memory:
            self._files[name] = raw
        return found

    def load_all(self, folder: str, parse: Callable[[bytes, str], T]) -> list[T]:
        """Read everything in a folder of the journal, by name; `parse` is told the name too."""
        found = []
        for name in sorted(name for name in self._memory if name.startswith(f"{folder}/")):
            one = self.load(name, lambda raw, name=name: parse(raw, name))  # type: ignore[misc]  # mypy cannot type a lambda's default
            if one is not None:
                found.append(one)
        return found

    def names(self, beginnings: Sequence[str]) -> list[str]:
        """What the journal has whose name begins with one of these."""
        return [name for name in self._memory if name.startswith(tuple(beginnings))]

    def holds(self, name: str) -> bool:
        """Whether the journal has something under a name."""
        return name in self._memory

    def protect(self, name: str) -> None:
        """Take away what a copy or an editor has given to other users."""
        if self.root is None or not (path := self.root / name).exists():
            return
        try:
            if path.stat().st_mode & 0o077:
                path.chmod(0o600)
                self.warnings.append(f"{name} could be read by others; it is 0600 now")
        except OSError as error:
            raise StorageError(f"cannot protect {path}: {error.strerror}") from error

    def commit(self, plan: Mapping[str, bytes | None]) -> None:
        """Make every file of `plan` durable: bytes replace it, None removes it.

        Raises:
            StorageError: The disk refused. Each file has its old or its new content.
        """
        if self.root is None:
            change(self._memory, plan)
            return
        registrations = {k: v for k, v in plan.items() if k.startswith(self._journaled)}
        files = {k: v for k, v in plan.items() if k not in registrations}
        if self._lock_fd is not None and not os.fstat(self._lock_fd).st_nlink:
            logger.warning("data_dir: all below %s was deleted; it is written anew", self.root)
            self._lock(self.root)
            self._deleted = dict(self._files)
        files = self._deleted | files
        folders = {(self.root / name).parent for name in files}
        try:
            for name, content in files.items():
                target = self.root / name
                if content is None:
                    target.unlink(missing_ok=True)
                    continue
                replace_file(target, content)
            for folder in sorted(folders):
                fsync_folder(folder)
            # Last: what is refused with a file that cannot be written is not to be kept.
            if registrations or self._deleted:
                self._journal.commit(registrations)
        except OSError as error:
            raise StorageError(f"cannot write {_failure(error, self.root)}") from error
        self._deleted = {}
        change(self._files, files)

    def _read(self, name: str) -> bytes | None:
        if self.root is None or name.startswith(self._journaled):
            return self._memory.get(name)
        try:
            return read_limited(self.root / name, STATE_FILE)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StorageError(f"cannot read {self.root / name}: {error.strerror}") from error

    def _set_aside(self, name: str, why: ValueError) -> None:
        aside = f"{name.replace('/', '-') if name.startswith(self._journaled) else name}.corrupt"
        self.losses.append(f"{name} is not readable ({why}); set aside as {aside}")
        self.warnings.append(self.losses[-1])
        if self.root is None:
            self._memory.pop(name, None)
            return
        try:
            if name.startswith(self._journaled):
                replace_file(self.root / aside, self._memory[name])
                self.commit({name: None})
            else:
                (self.root / name).replace(self.root / aside)
        except OSError as error:
            raise StorageError(f"cannot set aside {self.root / name}: {error.strerror}") from error


def lock_holder(root: Path) -> int | None:
    """The process that has a data directory open; None: nobody has.

    Raises:
        StorageError: That is not for us to know.
    """
    path = root / "lock"
    try:
        with path.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return int(read_stream(file, STATE_FILE).strip() or 0)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise StorageError(f"{path}: expected the number of a process") from error
    return None


def _failure(error: OSError, root: Path) -> str:
    """Describe an error with the file that caused it, and that file's owner if access is denied."""
    path = error.filename or root
    text = f"{path}: {error.strerror}"
    if isinstance(error, PermissionError):
        with suppress(OSError):
            if (owner := os.stat(path).st_uid) != os.geteuid():
                text += f" (owned by uid {owner}, but the agent runs as uid {os.geteuid()})"
    return text


def _locked(path: Path) -> int:
    """Take the lock of a data directory and write our process id into it.

    Raises:
        BlockingIOError: Another process holds it.
        OSError: The file cannot be written.
    """
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(fd, 0)
        write_all(fd, b"%d\n" % os.getpid())
    except OSError as error:
        # The lock holds without the number.
        if not is_for_want_of_room(error):
            os.close(fd)
            raise
    return fd
