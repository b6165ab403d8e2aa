"""Binding, reconfiguring, draining and closing a server, with mock listeners in virtual time."""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from dnsserver import (
    DnsBindError,
    DnsConfig,
    DnsServer,
    DnsServerError,
    RecursorConfig,
    RemoteQuery,
    ServerLimits,
)
from dnsserver.driver import binding
from dnsserver.driver import server as server_module
from dnsserver.driver.binding import ANY_PORT_ATTEMPTS, bind_pair, bind_socket, is_dual_stack
from tests.dnsserver.fakes import NOW_UTC, FakeDirectory, decode, query
from tests.support.virtual import in_virtual_time

FORWARDING = DnsConfig(recursors=RecursorConfig(addresses=(("192.0.2.1", 53),)))
ANY_PORT = "127.0.0.1", 0


def fake_bind(*_, **__) -> Mock:
    return Mock(getsockname=lambda: ("127.0.0.1", 8600))


class Harness:
    """A server whose listeners and recursors are mocks."""

    def __init__(self, monkeypatch) -> None:
        self.udp, self.tcp, self.directory = Mock(), AsyncMock(configure=Mock()), FakeDirectory()
        self.recursors: list[Mock] = []
        monkeypatch.setattr(server_module, "UdpListener", lambda *_: self.udp)
        monkeypatch.setattr(server_module, "TcpListener", self._new_tcp)
        monkeypatch.setattr(server_module, "Recursors", self._new_recursors)
        self.server = DnsServer(self.directory, DnsConfig())

    def _new_tcp(self, responder, deferred, _counters, _limits, connections):
        self._responder, self.deferred, self.connections = responder, deferred, connections
        return self.tcp

    def _new_recursors(self, config, *_):
        self.recursors.append(Mock(config=config))
        return self.recursors[-1]

    async def start(self) -> None:
        await self.server.start([ANY_PORT], bind=fake_bind)

    def slow_query(self, duration_s: float) -> asyncio.Task[bytes]:
        self.directory.queries["q"] = RemoteQuery(lambda: asyncio.sleep(duration_s))
        pending = self._responder.respond_udp(query("q.query.consul"), NOW_UTC)
        return self.deferred.start(self.deferred.finish(pending))


@pytest.fixture
def harness(monkeypatch):
    return Harness(monkeypatch)


@in_virtual_time
async def test_new_limits_reach_both_listeners(harness):
    await harness.start()
    harness.server.reconfigure(DnsConfig(), limits := ServerLimits(slip=7))
    for listener in harness.udp, harness.tcp:
        assert listener.configure.call_args.args[1] is limits


@in_virtual_time
async def test_recursors_are_replaced_and_closed_only_when_their_settings_change(harness):
    for _ in range(2):
        harness.server.reconfigure(FORWARDING, ServerLimits())
    assert [one.close.call_count for one in harness.recursors] == [1, 0]
    for _ in range(2):
        await harness.server.close()
        harness.server.clear_recursor_cache()
    assert [one.close.call_count for one in harness.recursors] == [1, 1]
    assert harness.server.recursor_failures == ()


@in_virtual_time
async def test_server_starts_again_only_after_closing(harness):
    async with harness.server:
        await harness.start()
        with pytest.raises(DnsServerError, match="already running"):
            await harness.start()
    await harness.start()


@in_virtual_time
@pytest.mark.parametrize(
    ("query_s", "tcp_s", "drained_at"), [(0, 0, 0), (0.1, 0, 0.1), (0, 0.2, 0.2), (60, 0, 0.3)]
)
async def test_drain_waits_for_the_last_query_or_its_time_limit(
    harness, query_s, tcp_s, drained_at
):
    await harness.start()
    queries = [harness.slow_query(duration_s) for duration_s in (0, query_s)]
    harness.connections |= {
        Mock(is_in_use=lambda _: False),
        Mock(is_in_use=lambda now: now < tcp_s),
    }
    await harness.server.drain(0.3)
    assert asyncio.get_running_loop().time() == pytest.approx(drained_at, abs=0.02)
    assert {decode(task.result()).rcode for task in queries} == {"SERVFAIL"}
    assert (harness.tcp.close.call_count, harness.udp.stop_reading.call_count) == (1, 0)


@in_virtual_time
async def test_giving_up_answers_even_a_new_query_and_closing_cancels_later_ones(harness):
    await harness.start()
    first = harness.slow_query(60)
    await harness.deferred.give_up()
    second = harness.slow_query(60)
    await asyncio.sleep(1)
    await harness.server.close()
    assert (decode(first.result()).rcode, second.cancelled()) == ("SERVFAIL", True)


@pytest.mark.parametrize(("port", "attempts"), [(0, ANY_PORT_ATTEMPTS), (8600, 1)])
def test_busy_tcp_port_is_retried_only_if_any_port_will_do(port, attempts):
    udp = fake_bind()
    bind = Mock(side_effect=[udp, DnsBindError] * attempts)
    with pytest.raises(DnsBindError):
        bind_pair(("127.0.0.1", port), bind, is_dual=False)
    assert udp.close.call_count == attempts


@pytest.mark.parametrize(
    ("kind", "option"),
    [(socket.SOCK_DGRAM, socket.SO_RCVBUF), (socket.SOCK_STREAM, socket.SO_REUSEADDR)],
)
def test_socket_has_the_options_of_its_transport_and_is_closed_on_failure(
    kind, option, monkeypatch
):
    sock = Mock(bind=Mock(side_effect=OSError))
    monkeypatch.setattr(
        binding, "socket", SimpleNamespace(**vars(socket) | {"socket": lambda *_: sock})
    )
    with pytest.raises(DnsBindError):
        bind_socket(ANY_PORT, kind, is_dual=False)
    assert [call.args[1] for call in sock.setsockopt.call_args_list] == [option]
    sock.setblocking.assert_called_once_with(False)
    sock.close.assert_called_once()


@pytest.mark.parametrize(
    ("hosts", "is_dual"), [(["::", "::1"], True), (["::", "127.0.0.1"], False), (["::1"], False)]
)
def test_only_the_ipv6_wildcard_without_ipv4_listeners_is_dual_stack(hosts, is_dual):
    addresses = [(host, 53) for host in hosts]
    assert is_dual_stack(addresses[0], addresses) is is_dual
