"""A recursor on loopback sockets, and its responses."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from random import Random

from dnslib import RR, DNSHeader, DNSRecord

from dnsserver import DnsConfig, DnsCounters, DnsServer, RecursorConfig, Responder
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.driver.recursion import Recursors
from tests.dnsserver.fakes import FakeDirectory, Seen, decode, query
from tests.dnsserver.sockets import framed, read_framed
from tests.support.networks import OWN_ADDRESS

Respond = Callable[[bytes], list[bytes]]
"""Returns the packets that a fake recursor sends in reply to a query."""


def records(text: str) -> Respond:
    """Return a responder that answers every query with these zone file records."""

    def respond(packet: bytes) -> list[bytes]:
        asked = DNSRecord.parse(packet)
        reply = asked.reply()
        reply.add_answer(*RR.fromZone(text))
        return [reply.pack()]

    return respond


def rcode(code: int) -> Respond:
    def respond(packet: bytes) -> list[bytes]:
        asked = DNSRecord.parse(packet)
        header = DNSHeader(id=asked.header.id, qr=1, ra=1, rcode=code)
        return [DNSRecord(header, q=asked.q).pack()]

    return respond


def silent(packet: bytes) -> list[bytes]:
    return []


class Recursor(asyncio.DatagramProtocol):
    """A fake UDP and TCP recursor that sends scripted replies and records its queries."""

    def __init__(self, udp: Respond, tcp: Respond | None = None) -> None:
        self.respond_udp, self._tcp = udp, tcp or udp
        self.asked: list[bytes] = []
        self.sources: list[tuple[str, int]] = []
        self.asked_tcp: list[bytes] = []

    async def start(self, stack: AsyncExitStack) -> tuple[str, int]:
        server = await asyncio.start_server(self._serve, OWN_ADDRESS, 0)
        stack.callback(server.close)
        address: tuple[str, int] = server.sockets[0].getsockname()
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_datagram_endpoint(lambda: self, local_addr=address)
        stack.callback(transport.close)
        self._transport = transport
        return address

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.asked.append(data)
        self.sources.append(addr)
        for reply in self.respond_udp(data):
            self._transport.sendto(reply, addr)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        packet = await read_framed(reader)
        self.asked_tcp.append(packet)
        for reply in self._tcp(packet):
            writer.write(framed(reply))
        writer.close()


def run(
    scenario: Callable[[DnsServer, tuple[str, int]], Awaitable[None]],
    *recursors: Recursor,
    directory: FakeDirectory | None = None,
    timeout_s: float = 5.0,
    queries_max: int = 512,
    has_cache: bool = False,
    service_ttl_s: int = 0,
) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            addresses = tuple([await recursor.start(stack) for recursor in recursors])
            config = DnsConfig(
                recursors=RecursorConfig(
                    addresses=addresses, timeout_s=timeout_s, queries_max=queries_max
                ),
                enable_recursor_cache=has_cache,
                service_ttl_s={"*": service_ttl_s},
            )
            server = DnsServer(directory or FakeDirectory(), config, rng=Random(1))
            await server.start([("127.0.0.1", 0)])
            stack.push_async_callback(server.close)
            await scenario(server, server.addresses[0])

    asyncio.run(main())


EXAMPLE = records("www.example.com. 300 A 192.0.2.1")
LONG = "\n".join(f"www.example.com. 300 A 192.0.2.{number}" for number in range(1, 61))


def alias_directory() -> FakeDirectory:
    directory = FakeDirectory()
    node = directory.add_node("n1", "10.0.0.1")
    directory.add_instance(node, "db", 5432, address="db.example.com")
    directory.add_node("ext", "host.example.com")
    return directory


def negative(code: int) -> Respond:
    def respond(packet: bytes) -> list[bytes]:
        reply = DNSRecord.parse(rcode(code)(packet)[0])
        reply.add_auth(
            *RR.fromZone("example.com. 300 SOA ns.example.com. h.example.com. 1 2 3 4 200")
        )
        return [reply.pack()]

    return respond


class Forwarder:
    """Resolves queries without a listener, so that none is lost and each has a task."""

    def __init__(self, config: RecursorConfig) -> None:
        self.counters, self.directory = DnsCounters(), alias_directory()
        self.recursors = Recursors(config, self.counters, Random(1))
        self.recursors.reset_cache(is_enabled=True)
        self._responder = Responder(
            self.directory, DnsConfig(recursors=config), self.counters, Random(1), self.recursors
        )
        self._deferred = DeferredResolver()
        self._deferred.configure(self._responder, self.recursors)

    def ask(self, name: str, type_: str | int = "A") -> asyncio.Task[Seen]:
        async def resolve() -> Seen:
            pending = self._responder.respond_udp(query(name, type_), 0.0)
            return decode(await self._deferred.finish(pending))

        return self._deferred.start(resolve())

    async def close(self) -> None:
        await self._deferred.close()
        self.recursors.close()
