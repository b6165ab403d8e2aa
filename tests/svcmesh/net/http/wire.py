"""A raw TCP client for byte-level tests of the HTTP API."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager

from svcmesh.api import HttpApi
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.net.http.listeners import TcpAddress
from tests.support.builders import new_http_api
from tests.svcmesh.api.fakes import FakeAgent


class Wire:
    """A raw connection to the API of a fake agent that has one instance of `web`."""

    def __init__(
        self, agent: FakeAgent, api: HttpApi, place: tuple[str, int], streams: Streams
    ) -> None:
        self.reader, self.writer = streams
        self._agent, self._api, self.place = agent, api, place

    @property
    def fast_path_hits(self) -> int:
        """The number of responses served on the fast path."""
        return self._api.counters()["hot_answers"]

    def register(self, service_id: str, *, name: str = "web") -> None:
        record = ServiceRecord(id=service_id, name=name, tags=("t" * 600,))
        self._agent.change(ExternalNode("e"), record)

    async def exchange(self, data: bytes) -> tuple[bytes, bytes]:
        self.writer.write(data)
        return await self.read()

    async def read(self) -> tuple[bytes, bytes]:
        """Return the head and body of the next response."""
        head = await self.reader.readuntil(b"\r\n\r\n")
        length = next(
            int(line.split(b":")[1])
            for line in head.split(b"\r\n")
            if line.lower().startswith(b"content-length:")
        )
        return head, await self.reader.readexactly(length)

    async def second(self) -> Wire:
        """Open a second connection to the same server."""
        streams = await asyncio.open_connection(*self.place)
        return Wire(self._agent, self._api, self.place, streams)

    async def other_connection_has_been_served(self) -> None:
        """Complete a request on a new connection, so the server has read all earlier writes."""
        await self.writer.drain()
        reader, writer = await asyncio.open_connection(*self.place)
        writer.write(
            b"GET /v1/status/peers HTTP/1.1\r\nConnection: close\r\nHost: localhost\r\n\r\n"
        )
        await reader.read()
        writer.close()


Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@asynccontextmanager
async def wired(agent: FakeAgent) -> AsyncIterator[Wire]:
    api = new_http_api(agent)
    ((host, port),) = await api.start([TcpAddress("127.0.0.1", 0)])
    streams = await asyncio.open_connection(host, port)
    wire = Wire(agent, api, (host, port), streams)
    try:
        agent.change(ExternalNode("e"), NodeRecord(name="e", address="a", datacenter="dc1"))
        wire.register("web1")
        yield wire
    finally:
        streams[1].close()
        await api.close()


def run(scenario: Callable[[Wire], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60), wired(FakeAgent()) as wire:
            await scenario(wire)

    asyncio.run(main())


def head_lines(head: bytes) -> set[bytes]:
    """Return the lines of a response head, except the Date header."""
    return {line for line in head.split(b"\r\n") if not line.startswith(b"Date:")}
