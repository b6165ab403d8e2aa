"""The DNS server on real loopback sockets with ephemeral ports."""

import asyncio
import gc
import socket
import struct
from contextlib import suppress
from itertools import pairwise
from math import nan
from random import Random

import pytest

from dnsserver import (
    DnsBindError,
    DnsConfig,
    DnsConfigError,
    DnsServer,
    RecursorConfig,
    ServerLimits,
)
from tests.dnsserver.fakes import FakeDirectory, decode, opt_record, query
from tests.dnsserver.sockets import (
    LOOPBACK,
    WEB,
    ask_udp,
    framed,
    read_framed,
    run_with_server,
    web_directory,
)
from tests.support.kernel_features import needs_pktinfo
from tests.support.networks import OWN_ADDRESS, needs_ipv6


async def server_dropped_something(server: DnsServer) -> None:
    for _ in range(100_000):
        if server.counters.dropped:
            return
        await asyncio.sleep(0)


def test_udp_and_tcp_are_answered_on_the_same_port() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, source)] = await ask_udp(address, WEB)
        assert decode(response).answer == ["web.service.svcmesh. 0 IN A 10.0.0.1"]
        assert source == address
        reader, writer = await asyncio.open_connection(*address)
        writer.write(framed(query("many.service.svcmesh", "SRV")))
        assert len(decode(await read_framed(reader)).answer) == 40
        writer.close()
        await writer.wait_closed()
        assert (server.counters.udp_queries, server.counters.tcp_queries) == (1, 1)
        assert server.counters.responses == {0: 2}

    run_with_server(scenario)


def test_reconfigure_applies_to_the_next_query() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(before, _)] = await ask_udp(address, WEB)
        server.reconfigure(DnsConfig(service_ttl_s={"*": 9}), ServerLimits())
        [(after, _)] = await ask_udp(address, WEB)
        assert [decode(one).answer for one in (before, after)] == [
            ["web.service.svcmesh. 0 IN A 10.0.0.1"],
            ["web.service.svcmesh. 9 IN A 10.0.0.1"],
        ]

    run_with_server(scenario)


async def test_server_listens_on_several_addresses() -> None:
    server = DnsServer(web_directory(), DnsConfig(), rng=Random(1))
    await server.start([("127.0.0.1", 0), ("127.0.0.2", 0)])
    try:
        for address in server.addresses:
            [(_, source)] = await ask_udp(address, WEB)
            assert source == address
    finally:
        await server.close()


@needs_pktinfo
def test_wildcard_listener_responds_from_the_queried_address() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(_, source)] = await ask_udp(("127.0.0.2", address[1]), WEB)
        assert source == ("127.0.0.2", address[1])

    run_with_server(scenario, address=("0.0.0.0", 0))


@needs_ipv6
@needs_pktinfo
def test_ipv6_wildcard_also_serves_ipv4() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, source)] = await ask_udp(("127.0.0.2", address[1]), WEB)
        assert (response[3] & 0x0F, source) == (0, ("127.0.0.2", address[1]))
        for host in ("127.0.0.1", "::1"):
            reader, writer = await asyncio.open_connection(host, address[1])
            writer.write(framed(WEB))
            assert (await read_framed(reader))[3] & 0x0F == 0
            writer.close()

    run_with_server(scenario, address=("::", 0))


@needs_ipv6
async def test_ipv4_and_ipv6_wildcards_can_be_combined() -> None:
    server = DnsServer(web_directory(), DnsConfig(), rng=Random(1))
    await server.start([("::", 0), ("0.0.0.0", 0)])
    await server.close()


def test_garbage_is_counted_and_server_keeps_running() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        garbage = [b"\0" * 3, b"\xff" * 600, b"\0" * 65000, query("x", flags=0x8000)]
        responses = await ask_udp(address, *garbage, WEB, responses=2)
        assert [response[3] & 0x0F for response, _ in responses] == [1, 0]
        assert server.counters.rejected == {"short": 1, "response": 2, "count": 1}
        assert server.counters.totals()["rejected.response"] == 2
        assert server.counters.totals()["responses.FORMERR"] == 1

    run_with_server(scenario)


def test_query_flood_is_handled_in_bounded_batches() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            client.connect(address)
            for _ in range(60):
                client.send(WEB)
            counts = [server.counters.udp_queries]
            for _ in range(1000):
                await asyncio.sleep(0)
                counts.append(server.counters.udp_queries)
                if counts[-1] == 60:
                    break
        finally:
            client.close()
        steps = [later - earlier for earlier, later in pairwise(counts)]
        assert sum(steps) == 60
        assert max(steps) <= 7

    run_with_server(scenario, limits=ServerLimits(batch_queries=7))


def test_pipelined_queries_are_answered_in_order_on_one_connection() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        ids = range(100)
        writer.write(b"".join(framed(struct.pack(">H", number) + WEB[2:]) for number in ids))
        for number in ids:
            assert (await read_framed(reader))[:2] == struct.pack(">H", number)
        assert server.counters.tcp_connections == 1
        writer.close()
        await writer.wait_closed()

    run_with_server(scenario, limits=ServerLimits(batch_queries=3))


def test_a_query_that_arrives_byte_by_byte_is_answered() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        for at in range(len(framed(WEB))):
            writer.write(framed(WEB)[at : at + 1])
            await writer.drain()
            await asyncio.sleep(0)
        assert decode(await read_framed(reader)).rcode == "NOERROR"
        writer.close()
        await writer.wait_closed()

    run_with_server(scenario)


def test_oversized_or_malformed_tcp_message_keeps_connection_open() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        writer.write(framed(WEB + b"\0" * 60000) + framed(b"\1\2\3") + framed(b"") + framed(WEB))
        assert decode(await read_framed(reader)).rcode == "FORMERR"
        assert decode(await read_framed(reader)).rcode == "NOERROR"
        assert server.counters.rejected == {"oversized": 1, "short": 2}
        writer.close()
        await writer.wait_closed()

    run_with_server(scenario)


@pytest.mark.parametrize("sent", [b"", b"\0", framed(WEB)[:10], framed(WEB)])
def test_idle_or_stalled_connection_is_closed(sent: bytes) -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        writer.write(sent)
        async with asyncio.timeout(60):
            # Data that arrives after the idle timeout causes a reset.
            with suppress(ConnectionResetError):
                await reader.read()
        assert server.counters.dropped == {"tcp_idle": 1}
        assert server.counters.tcp_connections == 0
        writer.close()

    run_with_server(scenario, limits=ServerLimits(tcp_idle_timeout_s=0.05))


@pytest.mark.slow
def test_client_that_does_not_read_is_disconnected() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(sock, address)
        burst = framed(query("many.service.svcmesh", "SRV")) * 200
        try:
            async with asyncio.timeout(60):
                while not server.counters.dropped:
                    try:
                        sock.send(burst)
                    except BlockingIOError:
                        await asyncio.sleep(0.01)
                    except ConnectionError:
                        break
                    await asyncio.sleep(0)
            assert server.counters.dropped["tcp_idle"] == 1
        finally:
            sock.close()

    run_with_server(scenario, limits=ServerLimits(tcp_idle_timeout_s=0.1))


def test_connection_over_the_limit_replaces_an_idle_one() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        first_reader, first = await asyncio.open_connection(*address)
        first.write(framed(WEB))
        await read_framed(first_reader)
        reader, second = await asyncio.open_connection(*address)
        second.write(framed(WEB))
        assert decode(await read_framed(reader)).rcode == "NOERROR"
        async with asyncio.timeout(5):
            assert await first_reader.read() == b""
        assert server.counters.dropped == {"tcp_limit": 1}
        assert server.counters.tcp_connections == 1
        for writer in (first, second):
            writer.close()
            await writer.wait_closed()

    run_with_server(scenario, limits=ServerLimits(tcp_connections_max=1))


def test_disconnect_in_mid_message_is_counted() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        _, writer = await asyncio.open_connection(*address)
        writer.write(framed(WEB)[:9])
        writer.close()
        await writer.wait_closed()
        async with asyncio.timeout(60):
            await server_dropped_something(server)
        assert server.counters.dropped == {"tcp_reset": 1}

    run_with_server(scenario)


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
async def test_an_address_in_use_is_named_in_the_error_and_nothing_stays_open(
    kind: socket.SocketKind,
) -> None:
    with socket.socket(socket.AF_INET, kind) as taken:
        taken.bind(LOOPBACK)
        if kind == socket.SOCK_STREAM:
            taken.listen()
        port = taken.getsockname()[1]
        server = DnsServer(web_directory(), DnsConfig(), rng=Random(1))
        transport = "udp" if kind == socket.SOCK_DGRAM else "tcp"
        expected = f"on {transport} 127.0.0.1:{port}: Address already in use"
        with pytest.raises(DnsBindError, match=expected) as raised:
            await server.start([LOOPBACK, ("127.0.0.1", port)])
        assert isinstance(raised.value.__cause__, OSError)
        assert not server.addresses
    await server.start([LOOPBACK])
    await ask_udp(server.addresses[0], WEB)
    await server.close()


async def test_non_local_or_invalid_address_is_a_bind_error() -> None:
    no_port = "127.0.0.1", 99_999
    for address in (("192.0.2.1", 0), ("not-an-address", 0), ("fe80::1:2:3:4", 0), no_port):
        server = DnsServer(web_directory(), DnsConfig(), rng=Random(1))
        with pytest.raises(DnsBindError, match="cannot listen for DNS on udp"):
            await server.start([address])


async def test_close_drops_connections_and_frees_the_port() -> None:
    server = DnsServer(web_directory(), DnsConfig(), rng=Random(1))
    await server.start([(OWN_ADDRESS, 0)])
    address = server.addresses[0]
    reader, writer = await asyncio.open_connection(*address)
    writer.write(framed(WEB))
    await read_framed(reader)
    await server.close()
    async with asyncio.timeout(60):
        assert await reader.read() == b""
    writer.close()
    await server.close()
    await server.start([address])
    await ask_udp(address, WEB)
    await server.close()


def test_large_response_uses_udp_if_edns_size_allows() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        packet = query("many.service.svcmesh", "SRV", opt=opt_record(65535))
        [(response, _)] = await ask_udp(address, packet)
        assert len(decode(response).answer) == 40

    run_with_server(scenario)


@pytest.mark.parametrize(
    "settings",
    [
        {"batch_queries": 0},
        {"tcp_connections_max": 0},
        {"tcp_idle_timeout_s": 0.0},
        {"tcp_idle_timeout_s": nan},
    ],
)
def test_out_of_range_limits_are_rejected(settings: dict[str, int]) -> None:
    with pytest.raises(DnsConfigError, match=next(iter(settings))):
        ServerLimits(**settings)


def test_recursor_with_invalid_port_is_rejected() -> None:
    with pytest.raises(DnsConfigError, match="port 99999"):
        RecursorConfig(addresses=(("127.0.0.1", 99_999),))


@pytest.mark.parametrize("turns", range(6))
def test_connection_accepted_during_close_is_not_leaked(
    turns: int, recwarn: pytest.WarningsRecorder
) -> None:
    gc.collect()
    recwarn.clear()

    async def main() -> None:
        server = DnsServer(FakeDirectory(), DnsConfig(), rng=Random(1))
        await server.start([("127.0.0.1", 0)])
        with socket.create_connection(server.addresses[0], timeout=60):
            for _ in range(turns):
                await asyncio.sleep(0)
            await server.close()
        # Aborted connections close in the next event loop iteration.
        await asyncio.sleep(0)

    asyncio.run(main())
    gc.collect()
    assert not recwarn.list


@pytest.mark.parametrize("is_canceled", [False, True])
@pytest.mark.parametrize("steps", range(1, 9))
async def test_server_restarts_after_a_close_that_follows_an_unfinished_one(steps, is_canceled):
    async with DnsServer(web_directory(), DnsConfig()) as server:
        await server.start([LOOPBACK])
        first = asyncio.create_task(server.close())
        for _ in range(steps):
            await asyncio.sleep(0)
        if is_canceled:
            first.cancel()
        await server.close()
        await server.start([LOOPBACK])
        await asyncio.wait([first])
        [(response, _)] = await ask_udp(server.addresses[0], WEB)
    assert decode(response).rcode == "NOERROR"
