"""Supplies `os.pidfd_open`, which conda-forge's Python lacks because it is built for old systems.

Without that function, asyncio needs a thread to wait for each child process. At the limit on tasks,
a watch's handler could then be started without its input.
"""

import os
from typing import Final

_SYS_PIDFD_OPEN: Final = 434
"""The same on amd64 and arm64."""


def pidfd_open(pid: int, flags: int = 0) -> int:
    import ctypes  # Imported lazily: most commands start no child.

    arguments = map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, flags))
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(*arguments)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
