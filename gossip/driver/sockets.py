"""A member's TCP and UDP listening sockets, and conversion to and from socket addresses.

The differences between the sockets of Linux, macOS and Windows are confined to this module.
"""

import errno
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from struct import Struct
from typing import Final

from gossip.errors import ConfigError
from gossip.types import Address

if sys.platform != "win32":
    import fcntl
    import termios

RECEIVE_BUFFER_BYTES: Final = 2 * 1024 * 1024
"""Requested UDP receive buffer size, so that a short stall does not lose datagrams."""
SEND_BUFFER_BYTES: Final = 2 * 1024 * 1024
"""Requested UDP send buffer size. Datagrams for dead hosts stay in it until ARP gives up."""
BACKLOG: Final = 256

_IP_RECVERR: Final = 11
_IPV6_RECVERR: Final = 25
_REPORTS: Final = ((socket.SOL_IP, _IP_RECVERR), (socket.IPPROTO_IPV6, _IPV6_RECVERR))
"""Linux socket options that report ICMP errors. Other systems have no constants for them."""
_MSG_ERRQUEUE: Final[int | None] = getattr(socket, "MSG_ERRQUEUE", None)
"""None except on Linux. Other systems use the numbers in `_REPORTS` for different options."""
_ORIGINS_ICMP: Final = (2, 3)
_PORT_ATTEMPTS_MAX: Final = 50

_REPORT: Final = Struct("=IB")
"""The first fields of Linux's `sock_extended_err`: the errno and its origin."""
SockAddr = tuple[str, int] | tuple[str, int, int, int]


class AddressFamily:
    """The address family of a bind address: IPv4, IPv6, or dual-stack on one IPv6 socket."""

    def __init__(self, host: str) -> None:
        """Determine the address family from the bind IP.

        Raises:
            ConfigError: `host` is not an IP address.
        """
        try:
            ip = ip_address(host)
        except ValueError as error:
            raise ConfigError(f"bind: not an IP address: {host!r}") from error
        self.number = socket.AF_INET if ip.version == 4 else socket.AF_INET6
        self.is_dual = ip.version == 6 and ip.is_unspecified

    def reaches(self, host: str) -> bool:
        """Return True if a socket of this family can send to the IP address `host`."""
        return self.is_dual or (":" in host) == (self.number == socket.AF_INET6)

    def to_sockaddr(self, address: Address) -> SockAddr:
        """Convert to a socket address, mapping IPv4 into IPv6 on a dual-stack socket."""
        if self.is_dual and ":" not in address.host:
            return f"::ffff:{address.host}", address.port
        return address.host, address.port

    def from_sockaddr(self, sockaddr: SockAddr) -> Address:
        """Convert a socket address to a canonical `Address`."""
        host = sockaddr[0]
        if self.number == socket.AF_INET6:
            host = host.partition("%")[0].removeprefix("::ffff:")
        return Address(host, sockaddr[1])

    def new_socket(self, kind: socket.SocketKind) -> socket.socket:
        """Create a socket that reaches exactly this family, whatever the host's `bindv6only`."""
        sock = socket.socket(self.number, kind)
        if self.number == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not self.is_dual))
        return sock

    def new_stream_socket(self) -> socket.socket:
        """Create a nonblocking TCP socket with `TCP_NODELAY`, for an outgoing connection."""
        sock = self.new_socket(socket.SOCK_STREAM)
        prepare_stream_socket(sock)
        return sock


def prepare_stream_socket(sock: socket.socket) -> None:
    """Make a socket nonblocking and set `TCP_NODELAY`, since short requests await replies."""
    sock.setblocking(False)
    with suppress(OSError):  # the connection also works without it
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def limit_segments(sock: socket.socket, segment_bytes: int) -> None:
    """Limit the TCP segment size of both ends, if the system allows it. Call before connecting."""
    if segment_bytes and (option := getattr(socket, "TCP_MAXSEG", None)) is not None:
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, segment_bytes)


def listen(bind: Address, family: AddressFamily) -> tuple[socket.socket, socket.socket, int]:
    """Bind TCP and UDP on one port, and return the TCP listener, UDP socket and port.

    Port 0 selects a port that is free for both protocols.

    Raises:
        ConfigError: The port is out of range.
        OSError: The address is in use or not local. The message gives the address and protocol.
    """
    if not 0 <= bind.port <= 65535:
        raise ConfigError(f"bind: port must be 0 to 65535, got {bind.port}")
    attempts = _PORT_ATTEMPTS_MAX if bind.port == 0 else 1
    while True:
        attempts -= 1
        listener = _bound(bind, family, socket.SOCK_STREAM)
        port: int = listener.getsockname()[1]
        try:
            packets = _bound(Address(bind.host, port), family, socket.SOCK_DGRAM)
        except OSError as error:
            listener.close()
            if error.errno != errno.EADDRINUSE or not attempts:
                raise
            continue
        listener.listen(BACKLOG)
        return listener, packets, port


def is_drained(sock: socket.socket) -> bool:
    """Return True if no datagram is queued, and False if one is or the system cannot tell."""
    if sys.platform == "win32":
        return False
    # With an immutable buffer, `ioctl` would raise and catch an exception internally.
    size = bytearray(4)
    fcntl.ioctl(sock, termios.FIONREAD, size)
    return not any(size)


def enable_icmp_errors(sock: socket.socket) -> None:
    """Queue ICMP errors on the socket for `next_refusal`. This works only on Linux."""
    for level, option in _REPORTS if _MSG_ERRQUEUE else ():
        with suppress(OSError):  # one of the options belongs to the other address family
            sock.setsockopt(level, option, 1)


def next_refusal(sock: socket.socket, family: AddressFamily) -> Address | None:
    """Read one queued socket error, and return the address that refused a datagram, if any.

    Return None if the error is not an ICMP port unreachable.

    Raises:
        BlockingIOError: The error queue is empty.
        OSError: The platform has no socket error queue.
    """
    if _MSG_ERRQUEUE is None:
        raise OSError(errno.ENOTSUP, "no socket error queue")
    _, reports, _, sockaddr = sock.recvmsg(0, 512, _MSG_ERRQUEUE)
    for level, option, report in reports:
        if (level, option) in _REPORTS and len(report) >= _REPORT.size:
            number, origin = _REPORT.unpack_from(report)
            if number == errno.ECONNREFUSED and origin in _ORIGINS_ICMP and sockaddr:
                return family.from_sockaddr(sockaddr)
    return None


def _bound(address: Address, family: AddressFamily, kind: socket.SocketKind) -> socket.socket:
    sock = family.new_socket(kind)
    try:
        sock.setblocking(False)
        if kind == socket.SOCK_STREAM and sys.platform != "win32":
            # For UDP, and on Windows, it would let a second process bind the same port silently.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if kind == socket.SOCK_DGRAM:
            with suppress(OSError):  # best effort: the system limit may be lower
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        sock.bind((address.host, address.port))
    except OSError as error:
        sock.close()
        protocol = "tcp" if kind == socket.SOCK_STREAM else "udp"
        text = f"cannot listen on {address} ({protocol}): {error.strerror}"
        raise OSError(error.errno, text) from error
    return sock
