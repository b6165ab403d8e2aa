"""A stand-in for a server of Consul's: speaks its HTTP, and answers as the test says."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress

from msgspec import Struct, field

from svcmesh.config.settings.consul import ConsulAddress


class Asked(Struct):
    """A request as it came."""

    method: str
    target: str
    headers: dict[str, str]
    """By name in lower case."""
    body: bytes


class Told(Struct):
    """What is answered; with status 0 it hangs up instead."""

    body: bytes = b""
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)


Answer = Callable[[Asked], Awaitable[Told]]


class StandIn:
    """One server."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self.asked: list[Asked] = []
        self.connections = 0
        """That were ever made."""
        self.address: ConsulAddress
        self._tasks: set[asyncio.Task[None]] = set()

    async def take(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer what comes by one connection."""
        task = asyncio.current_task()
        assert task is not None
        self.connections += 1
        self._tasks.add(task)
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while await self._answer_one(reader, writer):
                    pass
        finally:
            self._tasks.discard(task)
            writer.close()

    async def _answer_one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        first, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        headers = {
            name.lower(): value for name, _, value in (one.partition(": ") for one in fields if one)
        }
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        method, target, _ = first.split(" ")
        asked = Asked(method, target, headers, body)
        self.asked.append(asked)
        told = await self._answer(asked)
        if told.status:
            lines = [f"HTTP/1.1 {told.status} Whatever"]
            lines += [f"{name}: {value}" for name, value in told.headers.items()]
            lines += [f"Content-Length: {len(told.body)}", "", ""]
            writer.write("\r\n".join(lines).encode() + told.body)
            await writer.drain()
        return told.status != 0

    async def end(self) -> None:
        """Hang up everywhere."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@asynccontextmanager
async def consul(answer: Answer, *, tls: ssl.SSLContext | None = None) -> AsyncIterator[StandIn]:
    """Run one on a port of its own."""
    stand_in = StandIn(answer)
    server = await asyncio.start_server(stand_in.take, "127.0.0.1", 0, ssl=tls)
    port = server.sockets[0].getsockname()[1]
    stand_in.address = ConsulAddress("127.0.0.1", port, has_tls=tls is not None)
    try:
        yield stand_in
    finally:
        server.close()
        await stand_in.end()


async def nobody() -> ConsulAddress:
    """An address that refuses connections."""
    server = await asyncio.start_server(lambda _, __: None, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    server.close()
    return ConsulAddress("127.0.0.1", port)
