"""Which addresses a probe tries, that it closes every socket, and which TLS settings it uses."""

import asyncio
import errno
import socket
import ssl
from collections import defaultdict
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.net.tls.client import ClientContext
from svcmesh.net.tls.settings import CheckTls
from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes import dialing, racing
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.lookups import Lookups
from svcmesh.services.probes.racing import ATTEMPT_DELAY_S, ATTEMPTS_MAX, connect_first
from svcmesh.services.probes.tcp import TcpProbe
from svcmesh.services.probes.udp import UdpProbe
from tests.support.virtual import VirtualLoop, in_virtual_time

FIRST, SECOND, IPV6 = "192.0.2.1", "192.0.2.2", "2001:db8::1"
REFUSED = OSError(errno.ECONNREFUSED, "Connection refused")


class Socket:
    def __init__(self, network, family):
        self._network, self._family = network, family
        self.ip, self.is_open, self.is_blocking, self.has_sent = "", True, True, False
        network.sockets.append(self)

    def setblocking(self, is_blocking):
        self.is_blocking = is_blocking

    def connect(self, address):
        self.ip = address[0]
        assert not self.is_blocking
        assert (self._family == socket.AF_INET6) is (":" in self.ip)
        if self.ip in self._network.unroutable:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")

    def send(self, _):
        self.has_sent = True

    def close(self):
        self.is_open = False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class Network:
    """Replaces the probes' sockets. An address is silent until `respond` is called for it."""

    def __init__(self):
        self.sockets, self.unroutable = [], ()
        self._responses = defaultdict(asyncio.Queue)

    def respond(self, ip, error=None):
        self._responses[ip].put_nowait(error)

    async def sock_connect(self, sock, address):
        sock.connect(address)
        if error := await self._responses[sock.ip].get():
            raise error

    async def sock_recv(self, sock, _):
        assert sock.has_sent
        if error := await self._responses[sock.ip].get():
            raise error

    @property
    def open(self):
        return [sock.ip for sock in self.sockets if sock.is_open]


@pytest.fixture
def network(monkeypatch):
    """Return a network in which every host name has the addresses `FIRST` and `IPV6`."""
    network = Network()
    module = SimpleNamespace(
        **vars(socket) | {"socket": lambda family, *_: Socket(network, family)}
    )
    monkeypatch.setattr(racing, "socket", module)
    monkeypatch.setattr(dialing, "socket", module)
    monkeypatch.setattr(VirtualLoop, "sock_connect", network.sock_connect)
    monkeypatch.setattr(VirtualLoop, "sock_recv", network.sock_recv)
    monkeypatch.setattr(Lookups, "find", AsyncMock(return_value=[FIRST, IPV6]))
    return network


@in_virtual_time
async def test_families_alternate_and_only_the_winner_stays_open(network):
    race = asyncio.create_task(connect_first([FIRST, SECOND, IPV6], 80))
    await asyncio.sleep(2.5 * ATTEMPT_DELAY_S)
    assert network.open == [FIRST, IPV6, SECOND]
    network.respond(IPV6)
    network.respond(SECOND)
    await asyncio.sleep(1)
    assert network.open == [race.result()[0]] == [IPV6]


@in_virtual_time
async def test_oldest_attempt_is_abandoned_at_the_limit(network):
    ips = [f"192.0.2.{number}" for number in range(ATTEMPTS_MAX + 1)]
    race = asyncio.create_task(connect_first(ips, 80))
    await asyncio.sleep(60)
    assert network.open == ips[1:]
    for ip in ips:
        network.respond(ip, REFUSED)
    with pytest.raises(ProbeError, match=f"{ips[1]}:80: connect: connection refused"):
        await race
    assert network.open == []


@in_virtual_time
async def test_tcp_probe_closes_its_connection(network):
    network.respond(FIRST)
    await Dialer().probe_tcp("app.test:80")
    assert (len(network.sockets), network.open) == (1, [])


@pytest.mark.parametrize(
    ("errors", "message"),
    [
        ([ConnectionResetError(), REFUSED], f"{IPV6}.*refused"),
        ([ValueError()], 'invalid server name "app.test"'),
    ],
)
@in_virtual_time
async def test_interrupted_handshake_is_tried_once_at_each_address(
    network, monkeypatch, errors, message
):
    monkeypatch.setattr(VirtualLoop, "create_connection", AsyncMock(side_effect=errors))
    network.respond(FIRST)
    network.respond(IPV6)
    with pytest.raises(ProbeError, match=message):
        await Dialer().probe_tcp("app.test:80", tls="TLS")


@pytest.mark.parametrize(
    ("address", "configured", "verified"),
    [("app.test:80", "", "app.test"), ("app.test:80", "other", "other"), (":80", "", "localhost")],
)
@in_virtual_time
async def test_tls_probe_verifies_the_right_name_and_disconnects(
    network, monkeypatch, address, configured, verified
):
    protocol = Mock()
    handshake = AsyncMock(return_value=(None, protocol))
    monkeypatch.setattr(VirtualLoop, "create_connection", handshake)
    network.respond(FIRST)
    await Dialer().probe_tcp(address, tls="TLS", server_name=configured)
    assert handshake.call_args.kwargs["server_hostname"] == verified
    protocol.transport.abort.assert_called_once()


@pytest.mark.parametrize(
    ("unroutable", "closed", "message"),
    [([], FIRST, "refused"), ([FIRST], IPV6, "refused"), ([FIRST, IPV6], "", "unreachable")],
)
@in_virtual_time
async def test_udp_probe_fails_with_the_first_address_that_has_a_route(
    network, unroutable, closed, message
):
    network.unroutable = unroutable
    network.respond(closed, REFUSED)
    with pytest.raises(ProbeError, match=message):
        await Dialer().probe_udp("app.test:53", wait_s=1)


@pytest.mark.parametrize(("timeout_s", "waited_s"), [(0.5, 0.25), (10, 1)])
@in_virtual_time
async def test_udp_probe_of_a_silent_address_passes_before_its_timeout(
    network, timeout_s, waited_s
):
    network.respond(IPV6, REFUSED)
    definition = CheckDefinition("c", "c", UdpProbe("app.test:53"), timeout_s=timeout_s)
    result = await run_probe(definition, Dialer(), output_bytes_max=100)
    assert (result.status, asyncio.get_running_loop().time()) == ("passing", waited_s)


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (socket.gaierror(socket.EAI_NONAME, ""), "no such host"),
        (socket.gaierror(socket.EAI_AGAIN, ""), "server misbehaving"),
        (UnicodeError(), "no such host"),
        (REFUSED, "connection refused"),
    ],
)
async def test_failing_resolver_affects_names_but_not_addresses(monkeypatch, error, reason):
    monkeypatch.setattr(Lookups, "find", AsyncMock(side_effect=error))
    assert [await Dialer().lookup(ip) for ip in (FIRST, IPV6)] == [[FIRST], [IPV6]]
    with pytest.raises(ProbeError, match=reason):
        await Dialer().lookup("app.test")


def test_zone_of_an_ipv6_address_is_a_number_or_an_interface():
    number, name = socket.if_nameindex()[0]
    for zone in (number, name):
        assert racing.socket_address(f"fe80::1%{zone}", 80) == ("fe80::1", 80, 0, number)


@pytest.fixture
def trusted(monkeypatch):
    """Return the list of CA sources that TLS contexts are told to trust. None is loaded."""
    sources = []
    for method in ("trust_system", "trust_file", "trust_directory"):
        monkeypatch.setattr(ClientContext, method, lambda _, path="system": sources.append(path))
    return sources


def agent_tls(ca_file="", ca_path="", cert_file=""):
    files = SimpleNamespace(
        ca_file=ca_file, ca_path=ca_path, cert_file=cert_file, key_file=cert_file
    )
    return CheckTls(files, "node.test", b"")


async def test_cas_are_loaded_again_only_after_a_reload_changes_them(trusted):
    versions = [agent_tls("file", "ignored")] * 2 + [agent_tls(ca_path="directory"), agent_tls()]
    dialer = Dialer(agent_tls=Mock(side_effect=versions))
    for _ in versions:
        await dialer.tls_context(TcpProbe("app.test:1"))
    assert trusted == ["system", "file", "system", "directory", "system"]


async def test_lax_settings_of_one_check_do_not_apply_to_the_next(trusted):
    dialer = Dialer(agent_tls=agent_tls)
    for options, expected in [
        ({"tls_skip_verify": True}, (ssl.CERT_NONE, ("node.test",))),
        ({}, (ssl.CERT_REQUIRED, ("node.test",))),
        ({"tls_server_name": "only.test"}, (ssl.CERT_REQUIRED, ())),
    ]:
        context = await dialer.tls_context(TcpProbe("app.test:1", **options))
        assert (context.verify_mode, context.other_names) == expected


async def test_missing_agent_certificate_fails_the_check(trusted, tmp_path):
    dialer = Dialer(agent_tls=lambda: agent_tls(cert_file=str(tmp_path / "missing")))
    with pytest.raises(ProbeError, match="cannot load the agent's TLS files"):
        await dialer.tls_context(TcpProbe("app.test:1"))


async def test_http2_is_offered_only_on_request(trusted):
    dialer = Dialer()
    for protocols in ([], ["h2"]):
        context = await dialer.tls_context(TcpProbe("app.test:1"), *protocols)
        hello = ssl.MemoryBIO()
        with pytest.raises(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), hello, server_hostname="app.test").do_handshake()
        alpn_extension = b"\0\x10\0\5\0\3\2h2"  # RFC 7301, section 3.1
        assert (alpn_extension in hello.read()) is bool(protocols)
