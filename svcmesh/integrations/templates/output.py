"""Reads and replaces an output file in the directory that `links.py` has opened."""

import errno
import os
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from svcmesh.lib.disk.durable import copy_permissions
from svcmesh.lib.files import TEMPLATE_FILE, read_stream


class OutputFile:
    """An output file, its next version and its marker. No method follows a symbolic link."""

    def __init__(self, path: Path, directory: int) -> None:
        self.path, self._directory = path, directory
        self.temporary = path.with_name(f".{path.name}.new")
        self.marker = path.with_name(f".{path.name}.pending")

    def read(self) -> bytes | None:
        with suppress(FileNotFoundError), open(self._open(self.path, os.O_RDONLY), "rb") as file:
            return read_stream(file, TEMPLATE_FILE)
        return None

    def write_temporary(self, content: bytes) -> None:
        """Write the next version with the owner and mode of the current one, if that exists.

        Other users cannot open it before it has that mode.
        """
        self.remove(self.temporary)
        with ExitStack() as stack:
            current = None
            with suppress(FileNotFoundError):
                stack.callback(os.close, current := self._open(self.path, os.O_RDONLY))
            flags, mode = os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if current is None else 0o600
            file = stack.enter_context(open(self._open(self.temporary, flags, mode), "wb"))
            if current is not None:
                _copy_permissions(current, file.fileno())
            file.write(content)
            file.flush()
            os.fsync(file.fileno())

    def install(self, content: bytes) -> None:
        """Replace the file with the temporary file, which holds `content`."""
        fd = self._directory
        try:
            os.replace(self.temporary.name, self.path.name, src_dir_fd=fd, dst_dir_fd=fd)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            # A mount point, such as a single file in a container, can only be overwritten.
            with open(self._open(self.path, os.O_RDWR), "r+b") as file:
                file.write(content)
                file.truncate()
                os.fsync(file.fileno())

    def has_marker(self) -> bool:
        with suppress(FileNotFoundError):
            return stat.S_ISREG(os.lstat(self.marker.name, dir_fd=self._directory).st_mode)
        return False

    def create_marker(self) -> None:
        with suppress(FileExistsError):
            os.close(self._open(self.marker, os.O_WRONLY | os.O_CREAT | os.O_EXCL))

    def remove(self, path: Path) -> None:
        """Remove `temporary` or `marker`, if it exists."""
        with suppress(FileNotFoundError):
            os.unlink(path.name, dir_fd=self._directory)

    def _open(self, path: Path, flags: int, mode: int = 0o666) -> int:
        # Without O_NONBLOCK, opening a named pipe would block forever.
        fd = os.open(path.name, flags | os.O_NOFOLLOW | os.O_NONBLOCK, mode, dir_fd=self._directory)
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            os.close(fd)
            raise OSError(errno.EINVAL, "the target is not a regular file")
        return fd


def _copy_permissions(source: int, target: int) -> None:
    try:
        copy_permissions(source, target)
    except PermissionError as error:
        wanted = os.fstat(source)
        raise PermissionError(
            error.errno,
            f"cannot give the new file the owner {wanted.st_uid}:{wanted.st_gid} of the old one: "
            "run as that user and group, or change the owner and group of the old file",
        ) from error
