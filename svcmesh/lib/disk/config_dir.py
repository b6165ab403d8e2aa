"""Which files of a folder count: not what editors and package managers leave beside them."""

import re
from pathlib import Path
from typing import Final

_LEFTOVER: Final = re.compile(
    r"""
    \.?\#.* | \.~.* | \._.* | 4913          # locks and drafts of Emacs, LibreOffice, macOS and Vim
    | .*(~ | \# | \.sw[a-z] | \.kate-swp | \.bak | \.orig | \.rej | \.save | \.tmp | \.old)
    | .*\.(dpkg|ucf)-(old|new|dist|tmp|bak) | .*\.rpm(save|orig|new)
    """,
    re.VERBOSE | re.IGNORECASE,
)


def files_of(folder: Path) -> list[Path]:
    """The files in a folder by name, with links whose target is gone, so that somebody complains.

    Raises:
        OSError: The folder cannot be read.
    """
    return sorted(
        path
        for path in folder.iterdir()
        if not _LEFTOVER.fullmatch(path.name)
        # A file that has gone since is none: somebody replaces it right now.
        and (path.is_file() or (path.is_symlink() and not path.exists()))
    )
