"""Detection of unacknowledged retransmissions from the kernel's TCP_INFO."""

import socket
from typing import cast

import pytest

from svcmesh.net.rpc.sockets import is_unacknowledged


class Socket:
    """A fake socket that returns the requested prefix of `struct tcp_info` (linux/tcp.h)."""

    def __init__(self, *info: int) -> None:
        self._info = bytes(info)

    def getsockopt(self, level: int, option: int, size_bytes: int) -> bytes:
        assert (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
        return self._info[:size_bytes]


# State, state of congestion control, retransmits, probes, backoff, options.
@pytest.mark.parametrize(
    ("info", "expected"),
    [((1, 0, 0, 0, 0, 7), False), ((1, 4, 1, 0, 1, 7), False), ((1, 4, 3, 0, 3, 7), True)],
)
def test_repeated_retransmission_timeouts_are_detected(
    info: tuple[int, ...], expected: bool
) -> None:
    assert is_unacknowledged(cast("socket.socket", Socket(*info))) is expected
