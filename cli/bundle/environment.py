"""Restores the environment that the bundle was started with, for child processes to inherit.

The launcher's shell adds and drops variables, and Python sets `LC_CTYPE` in the C locale (PEP 538).
"""

import os
from binascii import a2b_base64
from typing import Final

from svcmesh.lib.files import SYSTEM_FILE, read_limited

SAVED_VARIABLE: Final = "SVCMESH_CALLER_ENVIRONMENT"
"""The launcher's `/proc/self/environ` in Base64. It is empty if the launcher could not save it."""


def restore_environment() -> None:
    """Replace `os.environ` with the launcher's environment, or else the interpreter's first one."""
    try:
        original = a2b_base64(os.environ.pop(SAVED_VARIABLE, "")) or _initial_environment()
    except OSError:
        return  # /proc is not mounted.
    os.environ.clear()
    for entry in original.split(b"\0"):
        name, _, value = entry.partition(b"=")
        if name and name != SAVED_VARIABLE.encode():
            os.environb.setdefault(name, value)


def _initial_environment() -> bytes:
    return read_limited("/proc/self/environ", SYSTEM_FILE)
