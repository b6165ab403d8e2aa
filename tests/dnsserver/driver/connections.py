"""A TCP connection to the server, on a fake transport."""

import asyncio
import struct
from random import Random

from dnsserver import DnsConfig, DnsCounters, QueryAnswer, RemoteQuery, Responder, ServerLimits
from dnsserver.driver.deferred import DeferredResolver
from dnsserver.driver.recursion import Recursors
from dnsserver.driver.tcp import TcpConnection, TcpListener
from tests.dnsserver.fakes import FakeDirectory, query

WEB = query("web.service.svcmesh")
FAR = query("far.query.svcmesh")


class FakeTransport(asyncio.Transport):
    """A transport that records what is written to it."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []
        self.reads = True
        self.ends: list[str] = []

    def write(self, data: object) -> None:
        assert isinstance(data, bytes)
        self.writes.append(data)

    def pause_reading(self) -> None:
        self.reads = False

    def resume_reading(self) -> None:
        self.reads = True

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.high = high

    def is_closing(self) -> bool:
        return bool(self.ends)

    def close(self) -> None:
        self.ends.append("closed")

    def abort(self) -> None:
        self.ends.append("aborted")

    @property
    def responses(self) -> list[bytes]:
        """The written messages, without their length prefixes."""
        data, found = b"".join(self.writes), []
        while data:
            (length,) = struct.unpack_from(">H", data)
            found.append(data[2 : 2 + length])
            assert len(found[-1]) == length
            data = data[2 + length :]
        return found


class Harness:
    """A `TcpConnection` on a fake transport, with its listener and directory."""

    def __init__(self, limits: ServerLimits) -> None:
        self.counters = DnsCounters()
        self.directory = FakeDirectory()
        self.directory.add_instance(self.directory.add_node("n1", "10.0.0.1"), "web", 80)
        self.directory.add_many("many", 40)
        config, rng = DnsConfig(), Random(1)
        responder = Responder(self.directory, config, self.counters, rng)
        finisher = DeferredResolver()
        finisher.configure(responder, Recursors(config.recursors, self.counters, rng))
        self.listener = TcpListener(responder, finisher, self.counters, limits, set())
        self.wire = FakeTransport()
        self.connection = TcpConnection(self.listener)
        self.connection.connection_made(self.wire)

    def hold_answers(self) -> asyncio.Event:
        """Defer the response to `FAR` until the returned event is set."""
        event = asyncio.Event()

        async def ask() -> QueryAnswer | None:
            await event.wait()
            return QueryAnswer("web", self.directory.service("web", None), "dc1", is_kept=False)

        self.directory.queries["far"] = RemoteQuery(ask)
        return event

    async def send(self, data: bytes) -> int:
        """Feed `data` to the connection until it stops reading. Return the bytes accepted."""
        sent = 0
        while sent < len(data):
            for _ in range(2000):
                if self.wire.reads:
                    break
                await asyncio.sleep(0)
            else:
                break
            room = self.connection.get_buffer(-1)
            count = min(len(room), len(data) - sent)
            room[:count] = data[sent : sent + count]
            sent += count
            self.connection.buffer_updated(count)
        return sent

    async def turns(self) -> None:
        for _ in range(50):
            await asyncio.sleep(0)

    def lose(self) -> None:
        self.connection.connection_lost(None)


UNTIMED = ServerLimits(batch_s=1e6, tcp_idle_timeout_s=1e6)
"""Limits without effective timeouts, so that results do not depend on machine load."""
