"""A fake Consul HTTP server whose responses are supplied by the test."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress

from msgspec import Struct, field

from svcmesh.config.settings.consul import ConsulAddress


class FakeRequest(Struct):
    """A request that the fake server received."""

    method: str
    target: str
    headers: dict[str, str]
    """Keyed by lowercase name."""
    body: bytes


class FakeResponse(Struct):
    """The response to send. Status 0 closes the connection instead."""

    body: bytes = b""
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)


Handler = Callable[[FakeRequest], Awaitable[FakeResponse]]


class FakeConsul:
    """A fake Consul server that records its requests."""

    def __init__(self, answer: Handler) -> None:
        self._answer = answer
        self.requests: list[FakeRequest] = []
        self.connections = 0
        """The total number of accepted connections."""
        self.address: ConsulAddress
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve the requests on one connection."""
        task = asyncio.current_task()
        assert task is not None
        self.connections += 1
        self._tasks.add(task)
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while not self._is_closed and await self._serve_request(reader, writer):
                    pass
        finally:
            self._tasks.discard(task)
            writer.close()

    async def _serve_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> bool:
        first, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        headers = {
            name.lower(): value for name, _, value in (one.partition(": ") for one in fields if one)
        }
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        method, target, _ = first.split(" ")
        request = FakeRequest(method, target, headers, body)
        self.requests.append(request)
        response = await self._answer(request)
        if response.status:
            lines = [f"HTTP/1.1 {response.status} Whatever"]
            lines += [f"{name}: {value}" for name, value in response.headers.items()]
            lines += [f"Content-Length: {len(response.body)}", "", ""]
            writer.write("\r\n".join(lines).encode() + response.body)
            await writer.drain()
        return response.status != 0

    async def close(self) -> None:
        """Close all connections, including those that are still being accepted."""
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@asynccontextmanager
async def consul(
    answer: Handler, *, tls: ssl.SSLContext | None = None
) -> AsyncIterator[FakeConsul]:
    """Run a fake Consul server on a free loopback port."""
    fake = FakeConsul(answer)
    server = await asyncio.start_server(fake.serve, "127.0.0.1", 0, ssl=tls)
    port = server.sockets[0].getsockname()[1]
    fake.address = ConsulAddress("127.0.0.1", port, has_tls=tls is not None)
    try:
        yield fake
    finally:
        server.close()
        await fake.close()


async def closed_address() -> ConsulAddress:
    """Return a loopback address that refuses connections."""
    server = await asyncio.start_server(lambda _, __: None, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    server.close()
    return ConsulAddress("127.0.0.1", port)
