"""Reading a file that several readers share, and that may be closed meanwhile."""

import os
from functools import partial
from typing import BinaryIO

from svcmesh.lib.loop.threads import in_thread


async def read_at(file: BinaryIO, offset: int, size_bytes: int) -> bytes:
    """A piece of a file, empty at its end; its position counts for nothing, and stays.

    Raises:
        OSError: The disk refuses.
        ValueError: It is closed already.
    """
    # Of its own: once the file is closed, another one may get its number.
    return await in_thread(partial(_read_once, os.dup(file.fileno()), offset, size_bytes))


def _read_once(fd: int, offset: int, size_bytes: int) -> bytes:
    try:
        return os.pread(fd, size_bytes, offset)
    finally:
        os.close(fd)
