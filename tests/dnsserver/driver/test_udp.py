"""Batches, errors and source addresses of the UDP listener, on a fake socket and clock."""

import socket
from itertools import count
from unittest.mock import Mock

import pytest

from dnsserver import ServerLimits
from dnsserver.driver import udp
from dnsserver.responder.ratelimit import RateLimiter
from tests.dnsserver.fakes import NOW_UTC, Client, FakeDirectory, query

PACKET, CLIENT = query("q.query.consul"), ("192.0.2.1", 5353)


class Listener:
    """A listener whose socket never runs out of queries."""

    def __init__(self, monkeypatch, host="127.0.0.1", *, tick_s=0, limiter=None) -> None:
        clock = Mock(time=lambda: NOW_UTC, monotonic=count(0, tick_s).__next__)
        monkeypatch.setattr(udp, "time", clock)
        monkeypatch.setattr(udp, "asyncio", fake_asyncio := Mock())
        monkeypatch.setattr(udp, "is_drained", lambda _: False)
        monkeypatch.setattr(udp, "HAS_PKTINFO", True)
        self.sock = Mock(getsockname=lambda: (host, 53))
        self.sock.recvfrom.return_value = PACKET, CLIENT
        self.directory, self.deferred = FakeDirectory(), Mock()
        client, limits = Client(self.directory), ServerLimits(batch_queries=20, batch_s=2)
        self.counters = client.counters
        udp.UdpListener(self.sock, client.responder, self.deferred, self.counters, limits, limiter)
        self.read = fake_asyncio.get_running_loop().add_reader.call_args.args[1]


@pytest.mark.parametrize(("tick_s", "answered"), [(0, 20), (2, 1)])
def test_batch_ends_at_its_size_or_when_its_time_is_up(tick_s, answered, monkeypatch):
    listener = Listener(monkeypatch, tick_s=tick_s)
    listener.read()
    assert listener.sock.sendto.call_count == answered


@pytest.mark.parametrize(
    ("error", "dropped"), [(BlockingIOError, {}), (OSError, {"udp_receive": 1})]
)
def test_socket_errors_are_counted_and_do_not_affect_other_responses(error, dropped, monkeypatch):
    listener = Listener(monkeypatch)
    listener.sock.recvfrom.side_effect = [(PACKET, CLIENT), (PACKET, CLIENT), error]
    listener.sock.sendto.side_effect = [OSError, None]
    listener.read()
    assert listener.sock.sendto.call_count == 2
    assert listener.counters.dropped == {"udp_send": 1, **dropped}


def test_queries_above_the_rate_limit_are_dropped_and_logged(monkeypatch, caplog):
    listener = Listener(monkeypatch, limiter=RateLimiter(19, slip=0))
    with caplog.at_level("DEBUG", "dns"):
        listener.read()
    assert (listener.sock.sendto.call_count, listener.counters.dropped) == (19, {"rate_limit": 1})
    assert (len(caplog.messages), listener.deferred.start.call_count) == (20, 0)


V4, V6, INTERFACE = b"\x0a\0\0\1", b"\xfe\x80" + bytes(14), b"\7\0\0\0"
MAPPED = bytes(10) + b"\xff\xff" + V4


@pytest.mark.parametrize(
    ("option", "received", "sent"),
    [
        ((socket.IPPROTO_IP, 8), INTERFACE + V4 + V4, bytes(4) + V4 + bytes(4)),
        ((socket.IPPROTO_IPV6, 50), MAPPED + INTERFACE, MAPPED + bytes(4)),
        ((socket.IPPROTO_IPV6, 50), V6 + INTERFACE, V6 + INTERFACE),
    ],
    ids=["IPv4", "IPv4-mapped", "IPv6"],
)
def test_wildcard_listener_keeps_the_interface_only_for_ipv6(option, received, sent, monkeypatch):
    listener = Listener(monkeypatch, "::", tick_s=2)
    listener.sock.recvmsg.return_value = PACKET, [(*option, received)], 0, CLIENT
    listener.read()
    assert listener.sock.sendmsg.call_args.args[1] == [(*option, sent)]


@pytest.mark.parametrize(("size", "clients"), [(4096, ["192.0.2.1"]), (4097, [])])
def test_wildcard_listener_sees_oversized_queries_and_plain_ipv4_clients(
    size, clients, monkeypatch
):
    listener, packet = Listener(monkeypatch, "::", tick_s=2), PACKET.ljust(size)
    listener.sock.recvmsg = lambda limit, _: (packet[:limit], [], 0, ("::ffff:192.0.2.1", 5353))
    listener.read()
    assert listener.directory.asked_by == clients
