"""Switches the container's entry point from root to the agent's user."""

import ctypes
import os
from typing import Final

from ..output import echo
from .ownership import User

# From linux/capability.h and linux/prctl.h.
_CAPABILITY_VERSION_3: Final = 0x20080522
_CAP_NET_BIND_SERVICE: Final = 10
_PR_SET_KEEPCAPS: Final = 8
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2


def become(user: User, *, binds_privileged_ports: bool) -> None:
    """Continue as `user`, optionally with the right to listen on ports below 1024.

    That right is an ambient capability. Unlike `setcap`, it passes through the launcher script and
    works on a read-only file system.

    Raises:
        OSError: The process may not change its user.
    """
    if binds_privileged_ports:
        _prctl(_PR_SET_KEEPCAPS, 1)
    # Keep the groups that `--group-add` gave, for example for Docker's socket.
    os.setgroups([group for group in os.getgroups() if group != 0])
    os.setgid(user.gid)
    os.setuid(user.uid)
    if binds_privileged_ports:
        try:
            _keep_only(_CAP_NET_BIND_SERVICE)
        except OSError as error:
            # On a bridge network, Docker lets every user listen on these ports.
            echo(
                f"CONSUL_ALLOW_PRIVILEGED_PORTS has no effect: {error.strerror}. "
                "It needs --cap-add=NET_BIND_SERVICE.",
                err=True,
            )


def _keep_only(capability: int) -> None:
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # The effective, permitted and inheritable sets for the capabilities 0 to 31, then 32 to 63.
    sets = (ctypes.c_uint32 * 6)(*[1 << capability] * 3)
    _call("capset", header, sets)
    _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, capability)


def _prctl(option: int, first: int, second: int = 0) -> None:
    _call("prctl", option, *map(ctypes.c_ulong, (first, second, 0, 0)))


def _call(function: str, *args: object) -> None:
    if ctypes.CDLL(None, use_errno=True)[function](*args) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
