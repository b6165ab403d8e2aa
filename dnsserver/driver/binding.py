"""Binds a UDP and a TCP listening socket to the same port."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from dnsserver.driver.system import allow_rebinding
from dnsserver.errors import DnsBindError
from dnsserver.wire.addresses import pack_address

ANY_PORT_ATTEMPTS: Final = 8
"""Attempts to find a port that is free for both UDP and TCP, when port 0 is requested."""

RECEIVE_BUFFER_BYTES: Final = 2 * 1024 * 1024
"""The requested size of the UDP receive buffer. Linux's default holds only 256 queries."""

Address = tuple[str, int]


class Bind(Protocol):
    """Provides a server's sockets, like `bind_socket`."""

    def __call__(
        self, address: Address, kind: socket.SocketKind, *, is_dual: bool
    ) -> socket.socket: ...


def address_text(address: Address) -> str:
    """Return an address as `host:port`."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_dual_stack(address: Address, addresses: Sequence[Address]) -> bool:
    """Return whether `address` is `::`, and none of `addresses` serves IPv4."""
    return pack_address(address[0]) == bytes(16) and all(":" in host for host, _ in addresses)


def bind_pair(
    address: Address, bind: Bind, *, is_dual: bool
) -> tuple[socket.socket, socket.socket]:
    """Bind a UDP and a TCP socket to the same port and return them.

    If `is_dual` is true, IPv6 sockets also accept IPv4 traffic.
    """
    attempts_left = ANY_PORT_ATTEMPTS if address[1] == 0 else 1
    while True:
        attempts_left -= 1
        udp = bind(address, socket.SOCK_DGRAM, is_dual=is_dual)
        try:
            port = udp.getsockname()[1]
            return udp, bind((address[0], port), socket.SOCK_STREAM, is_dual=is_dual)
        except DnsBindError:
            udp.close()
            if not attempts_left:
                raise


def bind_socket(address: Address, kind: socket.SocketKind, *, is_dual: bool) -> socket.socket:
    """Return a bound non-blocking socket.

    Raises:
        DnsBindError: The address cannot be bound.
    """
    host, port = address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    transport = "udp" if kind == socket.SOCK_DGRAM else "tcp"
    sock = socket.socket(family, kind)
    try:
        sock.setblocking(False)
        if kind == socket.SOCK_STREAM:
            # On UDP, this would let two servers bind one port, and one would get no queries.
            allow_rebinding(sock)
        else:
            enlarge_receive_buffer(sock)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not is_dual))
        sock.bind((host, port))
    except (OSError, OverflowError) as error:
        sock.close()
        place = f"{transport} {address_text(address)}"
        text = f"cannot listen for DNS on {place}: {getattr(error, 'strerror', '') or error}"
        raise DnsBindError(text) from error
    return sock


def enlarge_receive_buffer(udp: socket.socket) -> None:
    with suppress(OSError):  # macOS rejects a size above its limit. Linux lowers it.
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
