"""File operations that root performs in directories that the agent's user can change.

That user may have placed links there, and may replace an entry at any moment. So a path is opened
one component at a time, and every decision is made about an open descriptor.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

LINKS_MAX: Final = 40
"""The most symbolic links that one path may pass through, as in Linux."""

# Without O_NONBLOCK, opening a named pipe would wait for a writer.
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


class User(NamedTuple):
    uid: int
    gid: int

    def can_change(self, fd: int) -> bool:
        """Return whether the user may be able to change an open file or directory.

        The user is assumed to be in every group except root's.
        """
        if self.uid == 0 or os.fstatvfs(fd).f_flag & os.ST_RDONLY:
            return False
        status = os.fstat(fd)
        is_in_group = status.st_gid != 0 or self.gid == 0
        write_bits = stat.S_IWOTH | (stat.S_IWGRP if is_in_group else 0)
        return status.st_uid == self.uid or bool(status.st_mode & write_bits)


@contextmanager
def open_trusted(path: Path, user: User, *, creates: bool = False) -> Iterator[int]:
    """Open `path` for reading, without following a symbolic link that `user` could have placed.

    With `creates`, missing components are created as directories.

    Raises:
        OSError: The path has such a link, or cannot be opened.
    """
    names, link_count = list(path.absolute().parts), 0
    with ExitStack() as opened:
        fd = os.open(names.pop(0), _OPEN_FLAGS)
        opened.callback(os.close, fd)
        while names:
            name = names.pop(0)
            if creates:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o755, dir_fd=fd)
            status = os.lstat(name, dir_fd=fd)
            if not stat.S_ISLNK(status.st_mode):
                fd = os.open(name, _OPEN_FLAGS, dir_fd=fd)
                opened.callback(os.close, fd)
            elif user.can_change(fd) or status.st_uid == user.uid != 0:
                reason = f"{name} is a symbolic link that UID {user.uid} could have created"
                raise PermissionError(errno.EPERM, reason, str(path))
            elif (link_count := link_count + 1) > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
            else:
                names[:0] = Path(os.readlink(name, dir_fd=fd)).parts
        yield fd


def change_owner(directory: Path, user: User) -> None:
    """Give a directory tree to `user`, creating the directory if it is missing.

    Symbolic links and files with several hard links are skipped, because they may lead elsewhere.

    Raises:
        OSError: `open_trusted` rejects the path, or an owner cannot be changed.
    """
    with open_trusted(directory, user, creates=True) as top:
        for _, _, files, parent in os.fwalk(dir_fd=top):
            for name in (".", *files):
                if _needs_new_owner(os.lstat(name, dir_fd=parent), user):
                    fd = os.open(name, _OPEN_FLAGS, dir_fd=parent)
                    try:
                        # The entry may have been replaced since the first test.
                        if _needs_new_owner(os.fstat(fd), user):
                            os.fchown(fd, *user)
                    finally:
                        os.close(fd)


def _needs_new_owner(status: os.stat_result, user: User) -> bool:
    is_plain_file = stat.S_ISREG(status.st_mode) and status.st_nlink == 1
    return status.st_uid != user.uid and (is_plain_file or stat.S_ISDIR(status.st_mode))
