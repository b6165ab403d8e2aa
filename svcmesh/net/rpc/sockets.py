"""Options of connections between agents."""

import socket
from typing import Final

IDLE_S: Final = 15
PROBES: Final = 4
ATTEMPTS: Final = 2
"""In vain, one after the other: that takes 0.6 s. One may be due to a lost packet."""
_BACKOFF_AT: Final = 4
"""Place of `tcpi_backoff` in Linux's `struct tcp_info`, which counts them."""


def keep_alive(sock: socket.socket) -> None:
    """Have the kernel notice a peer that is gone without a word, within about a minute."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, IDLE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, IDLE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES)


def is_unheard(sock: socket.socket) -> bool:
    """Whether the peer's host acknowledges nothing of what is sent to it again and again."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BACKOFF_AT + 1)
    return info[_BACKOFF_AT] >= ATTEMPTS
