"""The system calls of the DNS server that differ between Linux, macOS and Windows."""

import socket
import sys
import time
from contextlib import suppress
from typing import Final

if sys.platform != "win32":
    import fcntl
    import termios

HAS_PKTINFO: Final = sys.platform == "linux"
"""Whether a response can be sent from the address to which its query was sent.

Other systems number the socket options differently. There, routing selects the source address.
"""

_NO_PACKET: Final = bytes(4)
"""The FIONREAD result when no datagram is waiting."""


def uptime_s() -> float:
    """Return monotonic seconds, including those for which the system was suspended."""
    if sys.platform == "win32":
        return time.monotonic()
    # On macOS, CLOCK_MONOTONIC runs during a suspension, although `time.monotonic` does not.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def allow_rebinding(sock: socket.socket) -> None:
    """Let a TCP socket bind a port that still has connections in TIME_WAIT."""
    # Windows always allows that. There, this option would let two servers listen on one port.
    if sys.platform != "win32":
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def set_no_delay(sock: socket.socket) -> None:
    """Make a connection send small messages without waiting for an acknowledgment.

    asyncio does this only for sockets that were created with an explicit `IPPROTO_TCP`.
    """
    # Unix sockets reject the option. On macOS, so does a connection that its peer has reset.
    with suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def is_drained(sock: socket.socket) -> bool:
    """Return True if no datagram is waiting, and False if one is or the system cannot tell."""
    if sys.platform == "win32":
        return False
    waiting = bytearray(4)  # `ioctl` is faster with a mutable buffer.
    fcntl.ioctl(sock, termios.FIONREAD, waiting)
    return waiting == _NO_PACKET
