"""TCP keepalive and retransmission checks for RPC connections."""

import socket
from typing import Final

IDLE_S: Final = 15
PROBES: Final = 4
RETRANSMITS_MIN: Final = 2
"""Consecutive retransmission timeouts (0.6 s) that indicate a partition. One may be packet loss."""
_BACKOFF_AT: Final = 4
"""The offset of `tcpi_backoff`, which counts those timeouts, in Linux's `struct tcp_info`."""


def keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive, so that the kernel detects a vanished peer in about a minute."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, IDLE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, IDLE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES)


def is_unacknowledged(sock: socket.socket) -> bool:
    """Return whether the peer's host has failed to acknowledge repeated TCP retransmissions."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BACKOFF_AT + 1)
    return info[_BACKOFF_AT] >= RETRANSMITS_MIN
