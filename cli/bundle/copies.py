"""Locks and deletes the copies of the bundle that the single file unpacks into a cache directory.

After unpacking, the single file runs this module to delete the old copies next to the new one.
"""

import os
import re
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from svcmesh.lib.system import lock_file

COPY_NAME: Final = r"svcmesh-[0-9a-f]{32}"
"""The name that `packaging/bundle/single-file.sh` gives to a copy."""
TEMPORARY_SUFFIX: Final = r"\.[0-9A-Za-z]{6}"
"""The suffix of that name while a copy is being unpacked or deleted."""
KEEP_S: Final = 24 * 3600


def is_copy(prefix: Path) -> bool:
    """Return whether the single file unpacked the Python installation at `prefix`."""
    return re.fullmatch(COPY_NAME, prefix.name) is not None


def is_damaged_copy(prefix: Path, error: Exception) -> bool:
    """Return whether `error` shows that the copy at `prefix` has a missing or corrupt file."""
    if not is_copy(prefix):
        return False
    if isinstance(error, OSError):
        return Path(str(error.filename)).is_relative_to(prefix)
    # Corrupt bytecode has no exception type of its own.
    is_bad_bytecode = re.search("marshal data|EOF read where", str(error)) is not None
    return is_bad_bytecode or isinstance(error, ImportError | SyntaxError)


def lock_if_copy(prefix: Path) -> None:
    """Keep `delete_old_copies` and systemd-tmpfiles from deleting a copy until the process ends."""
    if is_copy(prefix):
        # Some network file systems cannot lock directories. Nothing is deleted there either.
        with suppress(OSError):
            fd = os.open(prefix, os.O_RDONLY | os.O_DIRECTORY)
            # The agent restarts itself with `exec`, which must not release the lock.
            os.set_inheritable(fd, True)
            # Never wait: every user who can run the copy can also lock it.
            lock_file(fd, is_shared=True)


def delete_old_copies(cache: Path, *, now_utc: float) -> None:
    """Delete this user's unlocked copies in `cache` that were unpacked over a day ago."""
    for path in list(cache.iterdir()):
        if re.fullmatch(f"{COPY_NAME}({TEMPORARY_SUFFIX})?", path.name):
            with suppress(OSError):
                _delete_if_old(path, now_utc)


def _delete_if_old(path: Path, now_utc: float) -> None:
    # Lazy import: every command imports this module.
    import shutil

    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        status = os.fstat(fd)
        if status.st_uid == os.geteuid() and now_utc - status.st_mtime > KEEP_S:
            lock_file(fd, is_shared=False)
            # Rename the copy first, so that a half-deleted one is never run.
            shutil.rmtree(path.rename(path.with_suffix(f".{os.urandom(3).hex()}")))
    finally:
        os.close(fd)


if __name__ == "__main__":
    delete_old_copies(Path(sys.prefix).parent, now_utc=time.time())
