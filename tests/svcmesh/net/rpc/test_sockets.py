"""Keepalive, and detection of unacknowledged retransmissions from the kernel's TCP_INFO."""

import errno
import socket
import struct
from typing import cast

import pytest

from svcmesh.net.rpc.sockets import SendState, is_unacknowledged, keep_alive, send_state
from tests.support.kernel_features import needs_user_timeout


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


@needs_user_timeout
def test_idle_and_busy_connections_tolerate_30_seconds_of_silence():
    with socket.socket() as sock:
        keep_alive(sock)
        idle_s, interval_s, probes, timeout_ms = (
            sock.getsockopt(socket.IPPROTO_TCP, getattr(socket, f"TCP_{name}"))
            for name in ("KEEPIDLE", "KEEPINTVL", "KEEPCNT", "USER_TIMEOUT")
        )
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert idle_s + probes * interval_s == timeout_ms / 1000 == 30


@pytest.mark.parametrize(("peer_window", "expected"), [(9000, 9000), (90_000, 14_000), (0, 0)])
def test_window_is_limited_by_congestion_and_by_the_peer(peer_window, expected, monkeypatch):
    monkeypatch.setattr("svcmesh.net.rpc.sockets.undelivered_bytes", lambda _: 0)
    info = bytearray(232)
    # The offsets of tcpi_snd_mss, tcpi_snd_cwnd and tcpi_snd_wnd.
    for offset, value in {16: 1400, 80: 10, 228: peer_window}.items():
        struct.pack_into("=I", info, offset, value)
    assert send_state(Socket(*info)).window_bytes == expected


class WithoutOptions(socket.socket):
    """A socket whose kernel refuses every option, as WSL 1 refuses some."""

    def setsockopt(self, *arguments):
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    getsockopt = setsockopt


def test_refused_options_do_not_fail_a_connection():
    with WithoutOptions() as sock:
        keep_alive(sock)
        assert not is_unacknowledged(sock)
        assert send_state(sock) == SendState()


def test_refused_option_does_not_prevent_the_others(monkeypatch):
    monkeypatch.setattr("svcmesh.lib.system.TCP_KEEPIDLE", 9999)
    with socket.socket() as sock:
        keep_alive(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 5
