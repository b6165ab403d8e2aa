"""The query log and the query observer."""

import asyncio
import logging
from random import Random

import pytest

from dnsserver import DnsConfig, DnsServer, RemoteQuery
from dnsserver.responder.query_log import log_query
from dnsserver.wire.records import NOERROR, NXDOMAIN, SERVFAIL
from tests.dnsserver.fakes import FakeDirectory, opt_record, query, wire_name
from tests.dnsserver.sockets import LOOPBACK, WEB, ask_udp, framed, read_framed, web_directory

SUBNET = b"\0\x08\0\x07\0\x01\x18\0\x0a\x07\x01"
"""The EDNS client subnet option for 10.7.1.0/24."""


def directory() -> FakeDirectory:
    async def unavailable() -> None:
        await asyncio.sleep(0)

    found = web_directory()
    found.queries["far"] = RemoteQuery(unavailable)
    return found


async def send(server: DnsServer, *packets: bytes) -> None:
    """Send each packet over UDP, and then the last one over TCP."""
    await server.start([LOOPBACK])
    try:
        for packet in packets:
            await ask_udp(server.addresses[0], packet)
        reader, writer = await asyncio.open_connection(*server.addresses[0])
        writer.write(framed(packets[-1]))
        await read_framed(reader)
        writer.close()
        await writer.wait_closed()
    finally:
        await server.close()


async def test_each_query_is_logged_once_at_the_debug_level(
    caplog: pytest.LogCaptureFixture,
) -> None:
    server = DnsServer(directory(), DnsConfig(), rng=Random(1))
    with caplog.at_level(logging.INFO):
        await send(server, WEB)
    odd = query("\n\x1b b\\\xff.service.svcmesh", 999)
    with caplog.at_level(logging.DEBUG, "dns"):
        await send(server, WEB, WEB, odd, WEB[:20], query("far.query.svcmesh", "SRV"))
    udp = "client=127.0.0.1 network=udp"
    assert [line.removeprefix("query: ") for line in caplog.messages] == [
        *[f"name=web.service.svcmesh. type=A {udp} rcode=NOERROR answers=1"] * 2,
        rf"name=\010\027\032b\092\255.service.svcmesh. type=TYPE999 {udp} rcode=NXDOMAIN answers=0",
        f"invalid=question {udp} rcode=FORMERR answers=0",
        f"name=far.query.svcmesh. type=SRV {udp} rcode=SERVFAIL answers=0",
        "name=far.query.svcmesh. type=SRV client=127.0.0.1 network=tcp rcode=SERVFAIL answers=0",
    ]


@pytest.mark.parametrize("form", ["{}.query.svcmesh", "_{}._tcp.query.dc1.consul"])
def test_only_the_start_of_a_prepared_query_id_is_logged(caplog, form):
    caplog.set_level(logging.DEBUG, "dns")
    log_query(query(form.format("742c1143-7401-4B89-aaa3-08c0cd66bb2e")), None, "::1", "udp")
    assert f"name={form.format('742c1143-...')}. " in caplog.text


async def test_observer_sees_cached_and_deferred_queries_but_no_foreign_names() -> None:
    seen: list[object] = []
    server = DnsServer(
        directory(), DnsConfig(), rng=Random(1), observer=lambda *args: seen.append(args[:3])
    )
    subnet = query("WEB.service.svcmesh", opt=opt_record(1232, options=SUBNET))
    others = (query(name) for name in ("example.com", "typo.service.svcmesh", "far.query.svcmesh"))
    await send(server, subnet, subnet, *others)
    assert seen == [
        *[(wire_name("web.service.svcmesh"), NOERROR, "10.7.1.0")] * 2,
        (wire_name("typo.service.svcmesh"), NXDOMAIN, "127.0.0.1"),
        *[(wire_name("far.query.svcmesh"), SERVFAIL, "127.0.0.1")] * 2,
    ]
