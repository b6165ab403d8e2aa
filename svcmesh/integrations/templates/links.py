"""Resolves the path of an output file, without letting another user choose where root writes."""

import errno
import os
from pathlib import Path
from typing import Final

LINKS_MAX: Final = 40
"""The most symbolic links that one path may pass through, as in Linux."""


def resolve_output(path: Path) -> Path:
    """Return the real path of a file that need not exist.

    Raises:
        OSError: The links form a loop. Or this process is root, and another user's link leads to a
            directory that this user does not own.
    """
    names, real = list(path.absolute().parts), Path()
    links: list[tuple[Path, int]] = []
    while names:
        name = names.pop(0)
        real = real.parent if name == ".." else real / name
        if real.is_symlink():
            if len(links) == LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            links.append((real, real.lstat().st_uid))
            names[:0], real = real.readlink().parts, real.parent
    directory = next((parent for parent in real.parents if parent.exists()), real)
    for link, owner in links:
        if owner not in (0, directory.stat().st_uid) and os.geteuid() == 0:
            raise PermissionError(
                errno.EPERM,
                f"the link {link} belongs to UID {owner}, but {directory} does not; "
                "if you trust the link, name the real path as the output file",
            )
    return real
