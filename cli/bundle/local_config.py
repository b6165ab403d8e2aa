"""Passes the configuration in the variable `CONSUL_LOCAL_CONFIG` to an agent in a container."""

import ctypes
import os
import sys
from pathlib import Path
from typing import Final

from svcmesh.lib.disk.durable import write_all

from ..errors import CommandError

LOCAL_CONFIG_FD: Final = 63
LOCAL_CONFIG_LINK: Final = Path(sys.prefix, "share/svcmesh/CONSUL_LOCAL_CONFIG.json")
"""A link to the descriptor `LOCAL_CONFIG_FD`, which holds the value of `CONSUL_LOCAL_CONFIG`.

A real file would need a writable directory, and `-hcl` would show secrets in the process list.
"""


def open_local_config(content: bytes) -> None:
    """Make `content` readable at `LOCAL_CONFIG_LINK`, for this process and its children."""
    # The bundle's Python lacks `os.memfd_create`, because it was built for an older glibc.
    fd = ctypes.CDLL(None, use_errno=True).memfd_create(b"CONSUL_LOCAL_CONFIG", 0)
    if fd < 0:
        raise CommandError(f"CONSUL_LOCAL_CONFIG: memfd_create: {os.strerror(ctypes.get_errno())}")
    write_all(fd, content)
    os.dup2(fd, LOCAL_CONFIG_FD)
    os.close(fd)
