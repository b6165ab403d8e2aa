"""System calls that only Linux has, with fallbacks so that a development agent runs on macOS.

The names are looked up at run time, so a test can remove them. `gossip` and `dnsserver` cannot
import this module, and each skips its own Linux socket option elsewhere.
"""

import os
import socket
import time
from contextlib import suppress
from typing import Final

TCP_KEEPIDLE: Final[int] = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", 0))
"""The option for the idle time before keepalive probes, under either name. 0 if it is missing."""
SUSPEND_AWARE_CLOCK: Final[int] = getattr(
    time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", 0)
)
"""A clock that keeps running while the host is suspended. On macOS, CLOCK_MONOTONIC does."""


def enable_keepalive(sock: socket.socket, *, idle_s: int, interval_s: int, probes: int) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if TCP_KEEPIDLE:
        sock.setsockopt(socket.IPPROTO_TCP, TCP_KEEPIDLE, idle_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)


def set_user_timeout(sock: socket.socket, timeout_s: int) -> None:
    """Make Linux abort the connection if sent data stays unacknowledged for `timeout_s`."""
    if (option := getattr(socket, "TCP_USER_TIMEOUT", None)) is not None:
        sock.setsockopt(socket.IPPROTO_TCP, option, 1000 * timeout_s)


def tcp_info(sock: socket.socket, size_bytes: int) -> bytes:
    """Return the first `size_bytes` of Linux's `struct tcp_info`. Missing fields are zero."""
    option = getattr(socket, "TCP_INFO", None)
    info = b"" if option is None else sock.getsockopt(socket.IPPROTO_TCP, option, size_bytes)
    return info.ljust(size_bytes, b"\0")


def sync_data(fd: int) -> None:
    """Flush a file's content to disk, skipping unneeded metadata where the system can."""
    getattr(os, "fdatasync", os.fsync)(fd)


def open_descriptor_count() -> int:
    """Return the number of this process's open file descriptors, or 0 if it is unknown."""
    for directory in ("/proc/self/fd", "/dev/fd"):
        with suppress(FileNotFoundError):
            return len(os.listdir(directory))
    return 0


def has_exited(pid: int) -> bool:
    """Return whether a child process has exited, without blocking.

    The child is not reaped, so its ID stays reserved, except on macOS before Python 3.13.
    """
    if (waitid := getattr(os, "waitid", None)) is None:
        return os.waitpid(pid, os.WNOHANG)[0] != 0
    return waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
