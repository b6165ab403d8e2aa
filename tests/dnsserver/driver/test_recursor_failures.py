"""Probes, failover and retries, with recursors on a fake network in virtual time."""

import asyncio
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dnsserver import RecursorConfig
from dnsserver.driver import recursion
from dnsserver.lookup.message import SizeLimit
from dnsserver.responder.pending import Forward
from dnsserver.wire.query import decode_query_untrusted
from tests.dnsserver.driver.recursors import EXAMPLE, Forwarder, Respond, rcode, records, silent
from tests.dnsserver.fakes import decode, query
from tests.dnsserver.sockets import framed
from tests.support.virtual import in_virtual_time

FIRST, SECOND = "192.0.2.1", "2001:db8::2"
WWW = "www.example.com"
SETTLE_S = 3 * recursion.PROBE_INTERVAL_S


class Network(Forwarder):
    """A forwarder without a cache, whose sockets lead to the functions in `udp` and `tcp`."""

    def __init__(self, monkeypatch, *recursors: Respond, **settings: object) -> None:
        self.udp, self.tcp = dict(zip((FIRST, SECOND), recursors, strict=False)), EXAMPLE
        self.sent: list[tuple[str, bytes]] = []
        self.writers: list[Mock] = []
        monkeypatch.setattr(recursion, "socket", Mock(socket=self._socket, AF_INET=4, AF_INET6=6))
        monkeypatch.setattr(asyncio, "open_connection", self._connect)
        asyncio.get_running_loop().sock_recv = lambda sock, _: sock.replies.get()
        addresses = tuple((host, 53) for host in self.udp)
        super().__init__(RecursorConfig(addresses=addresses, **settings))
        self.recursors.reset_cache(is_enabled=False)

    def _socket(self, family, _kind):
        def send(packet: bytes) -> None:
            assert (family, sock.is_blocking) == (6 if ":" in sock.host else 4, False)
            self.sent.append((sock.host, packet))
            for reply in self.udp[sock.host](packet):
                asyncio.get_running_loop().call_soon(sock.replies.put_nowait, reply)

        sock = SimpleNamespace(send=send, replies=asyncio.Queue())
        sock.setblocking = partial(setattr, sock, "is_blocking")
        sock.connect = lambda address: setattr(sock, "host", address[0])
        return nullcontext(sock)

    async def _connect(self, *_):
        def write(message: bytes) -> None:
            reader.feed_data(b"".join(map(framed, self.tcp(message[2:]))))

        reader = asyncio.StreamReader()
        self.writers.append(Mock(write=write))
        return reader, self.writers[-1]

    async def forward(self, packet: bytes, bytes_max: int = 512, *, is_tcp: bool = False):
        pending = Forward(
            decode_query_untrusted(packet), packet, is_tcp, SizeLimit(bytes_max, None)
        )
        return await self.recursors.forward(pending)

    def loop_back(self, packet: bytes) -> list[bytes]:
        """Act as a recursor that forwards loop probes to this server, in a different case."""
        if b"loop-" in packet:
            self._looped = asyncio.create_task(self.forward(packet.replace(b"loop-", b"LOOP-")))
        return []

    async def hosts_asked(self) -> list[str]:
        """Send a query, let the probes settle, and return the recursors that got the query."""
        self.sent.clear()
        await self.forward(query(WWW))
        await asyncio.sleep(SETTLE_S)
        return [host for host, packet in self.sent if b"\3www" in packet]


def truncated(respond: Respond) -> Respond:
    return lambda packet: [one[:2] + b"\x83" + one[3:] for one in respond(packet)]


def malformed(packet: bytes) -> list[bytes]:
    return [EXAMPLE(packet)[0][:-1]]


@in_virtual_time
async def test_recursor_is_skipped_during_each_outage_unless_all_are_down(monkeypatch):
    network = Network(monkeypatch, EXAMPLE, EXAMPLE)
    for first, second, asked in [
        (silent, EXAMPLE, [SECOND]),
        (EXAMPLE, EXAMPLE, [FIRST]),
        (silent, EXAMPLE, [SECOND]),
        (silent, silent, [FIRST, SECOND]),
    ]:
        network.udp = {FIRST: first, SECOND: second}
        await network.hosts_asked()
        assert await network.hosts_asked() == asked


@in_virtual_time
async def test_only_recursor_is_skipped_exactly_while_it_loops(monkeypatch):
    network = Network(monkeypatch, silent)
    for respond, loops in [
        (silent, [False]),
        (network.loop_back, [True]),
        (lambda packet: network.loop_back(packet) + rcode(2)(packet), [True]),
        (silent, [False]),
        (network.loop_back, [True]),
        (lambda packet: network.loop_back(packet) + rcode(3)(packet), []),
    ]:
        network.udp[FIRST] = respond
        await network.hosts_asked()
        assert [failure.is_loop for failure in network.recursors.failures] == loops
        assert await network.hosts_asked() == ([] if any(loops) else [FIRST])


@in_virtual_time
async def test_dead_recursor_has_one_probe_which_ends_with_closing(monkeypatch):
    network = Network(monkeypatch, silent)
    await network.hosts_asked()
    (failure,) = network.recursors.failures
    await network.hosts_asked()
    assert network.recursors.failures[0] is failure
    assert len(asyncio.all_tasks()) == 2
    old_probe = next(packet for _, packet in network.sent if b"loop-" in packet)
    network.recursors.close()
    await network.hosts_asked()
    assert len(asyncio.all_tasks()) == 1
    network.udp[FIRST] = rcode(3)
    assert await network.forward(old_probe), "finished probes are forgotten"


@in_virtual_time
async def test_recursor_with_a_malformed_reply_is_passed_over_but_not_down(monkeypatch):
    network = Network(monkeypatch, malformed, EXAMPLE)
    assert (await network.hosts_asked(), network.recursors.failures) == ([FIRST, SECOND], ())
    assert network.counters.dropped == {"recursor_reply": 1, "recursor_failed": 1}


@in_virtual_time
@pytest.mark.parametrize(("is_random", "used"), [(False, {FIRST}), (True, {FIRST, SECOND})])
async def test_only_the_random_strategy_spreads_queries(is_random, used, monkeypatch):
    network = Network(monkeypatch, rcode(3), rcode(3), is_random=is_random)
    assert {host for _ in range(10) for host in await network.hosts_asked()} == used


@in_virtual_time
@pytest.mark.parametrize(
    ("udp", "bytes_max", "tcp", "connections", "answers"),
    [
        (rcode(0), 513, EXAMPLE, 0, 0),
        (truncated(rcode(0)), 512, EXAMPLE, 0, 0),
        (truncated(rcode(0)), 513, EXAMPLE, 1, 1),
        (truncated(rcode(0)), 513, silent, 1, 0),
    ],
)
async def test_truncated_reply_is_retried_over_tcp_if_more_fits_and_kept_if_that_fails(
    udp, bytes_max, tcp, connections, answers, monkeypatch
):
    network = Network(monkeypatch, udp)
    network.tcp = tcp
    assert len(decode(await network.forward(query(WWW), bytes_max)).answer) == answers
    assert [writer.close.call_count for writer in network.writers] == [1] * connections


@in_virtual_time
@pytest.mark.parametrize("is_tcp", [False, True])
@pytest.mark.parametrize("excess", [0, 1])
async def test_recursor_is_down_beyond_the_limit_of_unrelated_replies(is_tcp, excess, monkeypatch):
    def respond(packet: bytes) -> list[bytes]:
        return [b"?"] * (recursion.REPLIES_MAX - 1 + excess) + rcode(3)(packet)

    network = Network(monkeypatch, respond)
    network.tcp = respond
    response = await network.forward(query(WWW), is_tcp=is_tcp)
    await asyncio.sleep(1)
    assert (response is None, len(network.recursors.failures)) == (excess, excess)


@in_virtual_time
async def test_spellings_of_a_question_fail_together_without_blocking_later_ones(monkeypatch):
    network = Network(monkeypatch, silent)
    names = [WWW] * recursion.DUPLICATES_MAX + [WWW.upper()]
    assert {one.rcode for one in await asyncio.gather(*map(network.ask, names))} == {"SERVFAIL"}
    assert network.counters.dropped["recursor_duplicate"] == 1
    network.udp[FIRST] = EXAMPLE
    assert (await network.ask(WWW)).rcode == "NOERROR"


def by_family(ipv4: Respond, ipv6: Respond) -> Respond:
    return lambda packet: (ipv4 if packet.endswith(b"\0\1\0\1") else ipv6)(packet)


ADDRESS = records("db.example.com. 60 A 192.0.2.9")


@in_virtual_time
@pytest.mark.parametrize(
    ("respond", "type_", "expected"),
    [
        (truncated(ADDRESS), "A", ("NOERROR", 2)),
        (truncated(rcode(0)), "A", ("SERVFAIL", 1)),
        (ADDRESS, "AAAA", ("NOERROR", 1)),
        (by_family(rcode(2), rcode(0)), "ANY", ("SERVFAIL", 1)),
        (by_family(ADDRESS, rcode(2)), "ANY", ("NOERROR", 2)),
    ],
)
async def test_host_name_fails_if_it_has_no_address_and_a_lookup_was_incomplete(
    respond, type_, expected, monkeypatch
):
    network = Network(monkeypatch, respond)
    network.tcp = silent
    seen = await network.ask("db.service.consul", type_)
    assert (seen.rcode, len(seen.answer)) == expected


@in_virtual_time
async def test_forwarded_tcp_response_may_exceed_the_size_limit_of_own_responses(monkeypatch):
    network = Network(monkeypatch, EXAMPLE)
    seen = decode(await network.forward(query(WWW), bytes_max=len(query(WWW)), is_tcp=True))
    assert (len(seen.answer), "tc" in seen.flags) == (1, False)
