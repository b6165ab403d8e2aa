"""Queries to a DNS server over real sockets."""

import asyncio
import struct
from collections.abc import Awaitable, Callable
from random import Random

from dnsserver import DnsConfig, DnsServer, ServerLimits
from tests.dnsserver.fakes import FakeDirectory, query

LOOPBACK = ("127.0.0.1", 0)
WEB = query("web.service.svcmesh")


def web_directory() -> FakeDirectory:
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80)
    directory.add_many("many", 40)
    return directory


class UdpClient(asyncio.DatagramProtocol):
    def __init__(self) -> None:
        self.received: asyncio.Queue[tuple[bytes, tuple[str, int]]] = asyncio.Queue()

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.received.put_nowait((data, addr))


async def ask_udp(
    address: tuple[str, int], *packets: bytes, responses: int = 1
) -> list[tuple[bytes, tuple[str, int]]]:
    loop = asyncio.get_running_loop()
    transport, client = await loop.create_datagram_endpoint(UdpClient, local_addr=("127.0.0.1", 0))
    try:
        for packet in packets:
            transport.sendto(packet, address)
        async with asyncio.timeout(60):
            return [await client.received.get() for _ in range(responses)]
    finally:
        transport.close()


def framed(packet: bytes) -> bytes:
    return struct.pack(">H", len(packet)) + packet


async def read_framed(reader: asyncio.StreamReader) -> bytes:
    async with asyncio.timeout(60):
        (length,) = struct.unpack(">H", await reader.readexactly(2))
        return await reader.readexactly(length)


def run_with_server(
    scenario: Callable[[DnsServer, tuple[str, int]], Awaitable[None]],
    *,
    limits: ServerLimits | None = None,
    address: tuple[str, int] = LOOPBACK,
) -> None:
    async def main() -> None:
        server = DnsServer(web_directory(), DnsConfig(), rng=Random(1), limits=limits)
        await server.start([address])
        try:
            await scenario(server, server.addresses[0])
        finally:
            await server.close()

    asyncio.run(main())
