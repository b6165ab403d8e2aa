"""The system calls that differ between Linux, macOS and Windows.

The fallbacks let the commands and a development agent run on all three. On Windows, the agent has
no data directory and starts no programs, so code for those needs no fallback there.

Linux's names are looked up at run time, so a test can remove them. `gossip` and `dnsserver` cannot
import this module, and have `gossip/driver/sockets.py` and `dnsserver/driver/system.py` instead.
"""

import os
import select
import socket
import sys
import time
from _thread import allocate_lock
from contextlib import suppress
from errno import EMFILE
from typing import Final

if sys.platform != "win32":
    import fcntl
    import grp
    import pwd
    import resource
    import termios

IS_WINDOWS: Final = sys.platform == "win32"
WINDOWS_SOCKETS_MAX: Final = 512
"""The most sockets that Python's `select` accepts on Windows."""
MACOS_OPEN_MAX: Final = 10_240

TCP_KEEPIDLE: Final[int] = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", 0))
"""The option for the idle time before keepalive probes, under either name. 0 if it is missing."""

_FILE_POSITION: Final = allocate_lock()
"""Held while `pread` moves a file's position on Windows."""


def boot_time() -> float:
    """Return monotonic seconds from a clock that keeps running while the host is suspended."""
    if IS_WINDOWS:
        return time.monotonic()
    # On macOS, CLOCK_MONOTONIC is such a clock, although `time.monotonic` is not.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def unix_socket(kind: socket.SocketKind) -> socket.socket:
    """Create a Unix domain socket. Raise `OSError` on Windows, where Python has none."""
    if IS_WINDOWS:
        raise unavailable_on_windows("Unix sockets")
    return socket.socket(socket.AF_UNIX, kind)


def unavailable_on_windows(subjects: str) -> OSError:
    """Return the error for a missing feature. It has no errno, whose text would replace this."""
    error = OSError(reason := f"{subjects} are not supported on Windows")
    error.strerror = reason
    return error


def allow_rebinding(sock: socket.socket) -> None:
    """Let a TCP socket bind a port that still has connections in TIME_WAIT."""
    # Windows always allows that. There, this option would let two servers listen on one port.
    if not IS_WINDOWS:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def tune(sock: socket.socket, level: int, option: int, value: int) -> None:
    """Set a socket option that a connection can work without. Do nothing if the kernel refuses it.

    A constant in `socket` shows only what Python was built with. WSL 1, for example, refuses
    `TCP_USER_TIMEOUT`, and macOS refuses most options once the peer has reset the connection.
    """
    with suppress(OSError):
        sock.setsockopt(level, option, value)


def enable_keepalive(sock: socket.socket, *, idle_s: int, interval_s: int, probes: int) -> None:
    tune(sock, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # Before Windows 10 1709, which includes Server 2016, only the system's timing is available.
    if TCP_KEEPIDLE:
        tune(sock, socket.IPPROTO_TCP, TCP_KEEPIDLE, idle_s)
        tune(sock, socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
        tune(sock, socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)


def set_user_timeout(sock: socket.socket, timeout_s: int) -> None:
    """Make Linux abort the connection if sent data stays unacknowledged for `timeout_s`."""
    if (option := getattr(socket, "TCP_USER_TIMEOUT", None)) is not None:
        tune(sock, socket.IPPROTO_TCP, option, 1000 * timeout_s)


def tcp_info(sock: socket.socket, size_bytes: int) -> bytes:
    """Return the first `size_bytes` of Linux's `struct tcp_info`. Missing fields are zero.

    Raises:
        OSError: The kernel refuses `TCP_INFO`.
    """
    option = getattr(socket, "TCP_INFO", None)
    info = b"" if option is None else sock.getsockopt(socket.IPPROTO_TCP, option, size_bytes)
    return info.ljust(size_bytes, b"\0")


def undelivered_bytes(sock: socket.socket) -> int:
    """Return how many written bytes a TCP peer has not acknowledged. Only Linux knows; else 0."""
    count = bytes(4)
    if sys.platform == "linux":
        count = fcntl.ioctl(sock, termios.TIOCOUTQ, count)
    return int.from_bytes(count, sys.byteorder)


def lock_file(fd: int, *, is_shared: bool) -> None:
    """Lock a file or directory until it is closed, without waiting.

    Raises:
        BlockingIOError: Another process holds a conflicting lock.
        OSError: The system or the file system has no such locks.
    """
    if IS_WINDOWS:
        raise unavailable_on_windows("file locks")
    fcntl.flock(fd, fcntl.LOCK_NB | (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX))


def pread(fd: int, size_bytes: int, offset: int) -> bytes:
    """Read at `offset`, and leave the file's position as it was."""
    if not IS_WINDOWS:
        return os.pread(fd, size_bytes, offset)
    with _FILE_POSITION:
        position = os.lseek(fd, 0, os.SEEK_CUR)
        try:
            os.lseek(fd, offset, os.SEEK_SET)
            return os.read(fd, size_bytes)
        finally:
            os.lseek(fd, position, os.SEEK_SET)


def user_id(name: str) -> int:
    """Return the ID of a Unix user. Raise `KeyError` if the user is unknown."""
    return pwd.getpwnam(name).pw_uid


def group_id(name: str) -> int:
    """Return the ID of a Unix group. Raise `KeyError` if the group is unknown."""
    return grp.getgrnam(name).gr_gid


def descriptor_limit() -> int:
    """Return how many files and sockets this process can have open."""
    return WINDOWS_SOCKETS_MAX if IS_WINDOWS else resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def maximize_descriptor_limit() -> None:
    """Raise this process's soft limit on open file descriptors as far as the system allows."""
    if IS_WINDOWS:
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except ValueError, OSError:
        # macOS reports an unlimited hard limit, but rejects that as the soft limit.
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, MACOS_OPEN_MAX), hard))


def set_soft_limit(kind: int, value: int) -> None:
    """Set a resource limit of this process and its later children, unless the system forbids it."""
    with suppress(ValueError, OSError):
        resource.setrlimit(kind, (value, resource.getrlimit(kind)[1]))


def has_peer_closed(sock: socket.socket) -> bool:
    """Return whether the peer has closed a connection, even with unread data. Only Linux knows."""
    if (event := getattr(select, "POLLRDHUP", None)) is None:
        return False
    poll = select.poll()
    poll.register(sock, event)
    return bool(poll.poll(0))


def sync_data(fd: int) -> None:
    """Flush a file's content to disk, skipping unneeded metadata where the system can."""
    getattr(os, "fdatasync", os.fsync)(fd)


def open_descriptor_count() -> int:
    """Return the number of this process's open file descriptors, or 0 if it is unknown."""
    for directory in ("/proc/self/fd", "/dev/fd"):
        try:
            return len(os.listdir(directory))
        except OSError as error:
            if error.errno == EMFILE:  # Listing a directory needs a descriptor too.
                return descriptor_limit()
    return 0
