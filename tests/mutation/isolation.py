"""Keeps mutated code that runs as root from changing the host."""

import ctypes
import os
import subprocess
import sys
from pathlib import Path

from tests.support.networks import enter_own_network

CLONE_NEWNS = 0x00020000
SYSTEM_DIRECTORIES = ("/etc", "/opt", "/run", "/usr", "/var/lib")
"""What `svcmesh init` or `migrate` would change if a mutation removed one of their checks."""


def isolate() -> None:
    """Give this process only a loopback network, and make the system directories read-only.

    This does nothing for other users than root, who can neither do that nor change the system.

    Raises:
        OSError, CalledProcessError: The host does not permit namespaces or mounts.
    """
    if sys.platform != "linux" or os.geteuid() != 0:
        return
    enter_own_network()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS):
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    for directory in filter(Path.is_dir, map(Path, SYSTEM_DIRECTORIES)):
        subprocess.run(["mount", "--rbind", directory, directory], check=True)
        subprocess.run(["mount", "-o", "remount,bind,ro", directory], check=True)
