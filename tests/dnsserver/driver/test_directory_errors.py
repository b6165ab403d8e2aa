"""A directory that raises exceptions, behind a server on loopback sockets."""

import asyncio
from random import Random

import pytest

from dnsserver import DnsConfig, DnsServer, MemoryDirectory, PendingLookup, ServerLimits
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.driver.recursion import Recursors
from tests.dnsserver.fakes import Client, decode, query
from tests.dnsserver.sockets import LOOPBACK, ask_udp, framed, read_framed
from tests.support.virtual import in_virtual_time


class FaultyDirectory(MemoryDirectory):
    """Serves `web`. Each other service fails in the way that its name says."""

    def __init__(self):
        super().__init__()
        self.add_node("n1", "192.0.2.1")
        self.add_service("web", node="n1", port=80)

    def service(self, name, tag):
        match name:
            case "raises":
                raise KeyError(name)
            case "raises-later":
                return PendingLookup(self._raise)
            case "awaits-canceled":
                return PendingLookup(self._await_canceled)
        return super().service(name, tag)

    async def _raise(self):
        raise KeyError

    async def _await_canceled(self):
        shared = asyncio.get_running_loop().create_future()
        shared.cancel()
        await shared


def record_reports():
    """Return a list that gets the type of each exception that reaches the event loop's handler."""
    reports = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: reports.append(type(context["exception"]))
    )
    return reports


async def over_udp(address, packets):
    return [one for one, _ in await ask_udp(address, *packets, responses=len(packets))]


async def over_tcp(address, packets):
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(b"".join(map(framed, packets)))
        return [await read_framed(reader) for _ in packets]
    finally:
        writer.close()
        await writer.wait_closed()


@pytest.mark.parametrize("ask", [over_udp, over_tcp])
@pytest.mark.parametrize("responses_per_s", [0, 1000])
@pytest.mark.parametrize(
    ("name", "reported"),
    [("raises", [KeyError]), ("raises-later", [KeyError]), ("awaits-canceled", [])],
)
async def test_exception_fails_only_its_own_query(ask, responses_per_s, name, reported):
    reports, limits = record_reports(), ServerLimits(responses_per_s=responses_per_s)
    async with DnsServer(FaultyDirectory(), DnsConfig(), limits=limits) as server:
        await server.start([LOOPBACK])
        packets = [query(f"{service}.service.consul") for service in ("web", name, "web")]
        responses = map(decode, await ask(server.addresses[0], packets))
    assert sorted((one.question[0].partition(".")[0], one.rcode) for one in responses) == [
        (name, "SERVFAIL"),
        ("web", "NOERROR"),
        ("web", "NOERROR"),
    ]
    assert reports == reported


@in_virtual_time
async def test_at_most_one_exception_per_second_is_reported():
    reports, resolver, client = record_reports(), DeferredResolver(), Client(FaultyDirectory())
    recursors = Recursors(DnsConfig().recursors, client.counters, Random(1))
    resolver.configure(client.responder, recursors)
    counts = []
    for _ in range(5):
        assert decode(resolver.fail(query("raises.service.consul"), KeyError())).rcode == "SERVFAIL"
        counts.append(len(reports))
        await asyncio.sleep(0.5)
    assert counts == [1, 1, 2, 2, 3]


def test_responder_leaves_the_exception_to_its_caller():
    with pytest.raises(KeyError):
        Client(FaultyDirectory()).ask("raises.service.consul")
