"""Sends messages to systemd, or another service manager with the protocol of sd_notify(3)."""

import os
import socket
from collections.abc import Sequence
from typing import Final, NamedTuple

from svcmesh.lib.system import unix_socket

VARIABLE: Final = "NOTIFY_SOCKET"
RETRY_STATUS: Final = 75
"""EX_TEMPFAIL from sysexits.h, with which the agent asks its unit for a restart."""


class Notification(NamedTuple):
    text: str
    """Lines of the form NAME=VALUE."""
    fds: Sequence[int] = ()
    """File descriptors of which the service manager receives copies."""


def is_managed() -> bool:
    """Return whether a service manager expects notifications from this process."""
    return bool(os.environ.get(VARIABLE))


def is_main_process() -> bool:
    """Return whether a service manager has started this process itself, not through a wrapper.

    Before version 248, systemd names the process that it has started only for the watchdog.
    """
    started = os.environ.get("SYSTEMD_EXEC_PID") or os.environ.get("WATCHDOG_PID")
    return is_managed() and started in (None, str(os.getpid()))


def send_notification(notification: Notification, *, timeout_s: float) -> None:
    """Send one message, and wait up to `timeout_s` if the service manager's socket is full.

    Raises:
        OSError: The message was not sent.
    """
    address = os.environ[VARIABLE]
    with unix_socket(socket.SOCK_DGRAM) as sock:
        sock.settimeout(timeout_s)
        # An abstract address is written with an @.
        sock.connect("\0" + address[1:] if address.startswith("@") else address)
        socket.send_fds(sock, [notification.text.encode()], notification.fds)
