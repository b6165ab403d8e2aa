"""Opens the directory of an output file, without letting another user choose where root writes.

A directory's owner can replace any of its entries at any time. Each name is therefore opened
relative to its parent's descriptor, and only this module follows symbolic links, never the kernel.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

LINKS_MAX: Final = 40
"""The most symbolic links that one path may pass through, as in Linux."""
_O_PATH: Final[int] = getattr(os, "O_PATH", 0)
"""Opens a link itself, or a directory without read permission. Only Linux has it."""


@contextmanager
def resolve_output(path: Path) -> Iterator[tuple[Path, int]]:
    """Yield the real path of a file that need not exist, and a descriptor of its directory.

    Missing directories are created.

    Raises:
        OSError: The links form a loop. Or this process is root, and another user's link leads to a
            directory that this user does not own.
    """
    names, real = list(path.absolute().parts), Path("/")
    links: list[tuple[Path, int]] = []
    flags = _O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW
    with ExitStack() as stack:
        stack.callback(os.close, directory := os.open(real, flags))
        while names:
            name = names.pop(0)
            try:
                link = _read_link(name, directory)
            except FileNotFoundError:
                link = None
                if names:
                    _check_owners(links, real, directory)
                    with suppress(FileExistsError):
                        os.mkdir(name, dir_fd=directory)
            if link is not None:
                if len(links) == LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                destination, owner = link
                links.append((real / name, owner))
                names[:0] = destination.parts
            elif names:
                stack.callback(os.close, directory := os.open(name, flags, dir_fd=directory))
                real = real.parent if name == ".." else real / name
            else:
                _check_owners(links, real, directory)
                yield real / name, directory
                return
    raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))


def _read_link(name: str, directory: int) -> tuple[Path, int] | None:
    """Return the destination and owner of an entry, or None if it is not a symbolic link."""
    status = os.lstat(name, dir_fd=directory)
    if not stat.S_ISLNK(status.st_mode):
        return None
    if not _O_PATH:
        return Path(os.readlink(name, dir_fd=directory)), status.st_uid
    # With a descriptor, the destination and the owner are those of the same link.
    link = os.open(name, _O_PATH | os.O_NOFOLLOW, dir_fd=directory)
    try:
        return Path(os.readlink("", dir_fd=link)), os.fstat(link).st_uid
    finally:
        os.close(link)


def _check_owners(links: list[tuple[Path, int]], path: Path, directory: int) -> None:
    for link, owner in links:
        if owner not in (0, os.fstat(directory).st_uid) and os.geteuid() == 0:
            raise PermissionError(
                errno.EPERM,
                f"the link {link} belongs to UID {owner}, but {path} does not; "
                "if you trust the link, name the real path as the output file",
            )
