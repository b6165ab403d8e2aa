"""Asynchronous reads from a shared file that may be closed during the read."""

import os
from functools import partial
from typing import BinaryIO

from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.system import pread


async def read_at(file: BinaryIO, offset: int, size_bytes: int) -> bytes:
    """Read up to `size_bytes` at `offset` in a worker thread. Return b"" at the end of the file.

    The file position is neither used nor changed.

    Raises:
        OSError: The read failed.
        ValueError: The file is already closed.
    """
    # Duplicate the descriptor: if the file is closed, its number may be reused for another file.
    return await in_thread(partial(_read_once, os.dup(file.fileno()), offset, size_bytes))


def _read_once(fd: int, offset: int, size_bytes: int) -> bytes:
    try:
        return pread(fd, size_bytes, offset)
    finally:
        os.close(fd)
