"""Hands an existing data directory to the user that the agent will run as."""

import os
from pathlib import Path


def change_owner(directory: Path, uid: int, gid: int) -> None:
    """Give a directory tree to a user, without following the links in it."""
    for _, directories, files, fd in os.fwalk(directory.resolve()):
        for name in (".", *directories, *files):
            if os.stat(name, dir_fd=fd, follow_symlinks=False).st_uid != uid:
                os.chown(name, uid, gid, dir_fd=fd, follow_symlinks=False)
