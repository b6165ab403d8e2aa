"""A stopping DNS server finishes its queries, and can leave new ones to a successor."""

import asyncio
import socket
from contextlib import ExitStack

import pytest
from dnslib import RCODE, DNSRecord

from dnsserver import DnsConfig, DnsServer
from dnsserver.driver import tcp
from dnsserver.driver.binding import bind_socket
from tests.dnsserver.driver.recursors import EXAMPLE, Recursor, run, silent
from tests.dnsserver.fakes import decode, query
from tests.dnsserver.sockets import (
    LOOPBACK,
    WEB,
    ask_udp,
    framed,
    read_framed,
    run_with_server,
    web_directory,
)
from tests.support.patience import until


async def ask(address: tuple[str, int], packet: bytes, *, is_tcp: bool) -> bytes:
    if not is_tcp:
        return (await ask_udp(address, packet))[0][0]
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(framed(packet))
        return await read_framed(reader)
    finally:
        writer.close()


@pytest.mark.parametrize("is_tcp", [False, True])
@pytest.mark.parametrize("is_answered", [False, True])
def test_forwarded_query_gets_its_answer_or_else_servfail(is_tcp: bool, is_answered: bool) -> None:
    draining = []

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        async def stop() -> None:
            await server.drain(60 if is_answered else 0, has_successor=True)
            await server.close()

        draining.append(stop)
        response = await ask(address, query("www.example.com"), is_tcp=is_tcp)
        assert RCODE[DNSRecord.parse(response).header.rcode] == (
            "NOERROR" if is_answered else "SERVFAIL"
        )
        await draining[0]

    def stop_then_respond(packet: bytes) -> list[bytes]:
        if callable(draining[0]):
            draining[0] = asyncio.ensure_future(draining[0]())
        return (EXAMPLE if is_answered else silent)(packet)

    run(scenario, Recursor(stop_then_respond, stop_then_respond))


def test_first_query_of_an_accepted_connection_is_answered(monkeypatch) -> None:
    monkeypatch.setattr(tcp, "FIRST_QUERY_S", 60)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        await until(lambda: server.counters.tcp_connections)
        draining = asyncio.create_task(server.drain(60))
        # Without a successor, UDP is served until the end.
        for _ in range(10):
            assert decode(await ask(address, WEB, is_tcp=False)).answer
        assert not draining.done()
        writer.write(framed(WEB))
        assert decode(await read_framed(reader)).answer
        await draining
        writer.close()

    run_with_server(scenario)


@pytest.mark.parametrize("is_tcp", [False, True])
async def test_successor_answers_what_arrives_after_the_drain(is_tcp: bool) -> None:
    kept: dict[tuple, socket.socket] = {}
    with ExitStack() as stack:

        def bind(address, kind, *, is_dual):
            # Port 0 always gets a new socket, since the server retries if the TCP port is taken.
            sock = kept.get((address, kind))
            if sock is None:
                sock = stack.enter_context(bind_socket(address, kind, is_dual=is_dual))
                kept[sock.getsockname(), kind] = sock
            return sock.dup()

        old, new = (DnsServer(web_directory(), DnsConfig()) for _ in range(2))
        async with old, new:
            await old.start([LOOPBACK], bind=bind)
            await old.drain(60, has_successor=True)
            asking = asyncio.create_task(ask(old.addresses[0], WEB, is_tcp=is_tcp))
            await asyncio.wait([asking], timeout=0.02)
            await new.start(old.addresses, bind=bind)
            assert decode(await asking).answer
        assert (old.counters.responses, new.counters.responses) == ({}, {0: 1})
