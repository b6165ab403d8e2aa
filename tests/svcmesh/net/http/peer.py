"""The other end of an HTTP connection."""

import asyncio
from collections.abc import Callable, Coroutine

from svcmesh.net.http.limits import ConnectionLimiter
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.http.messages import ApiError, HandlerResult, Request, RequestHandler, Response
from svcmesh.net.http.server import HttpServer
from svcmesh.net.http.settings import UnixSocketSettings
from tests.support.builders import new_connection_limiter

GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
PUT = b"PUT /a HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello"


class Peer:
    """A client with one connection."""

    def __init__(
        self, server: HttpServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.server, self.reader, self.writer = server, reader, writer

    async def exchange(self, data: bytes, *, has_body: bool = True) -> tuple[bytes, bytes]:
        """Send bytes, and return the head and body of one response."""
        self.writer.write(data)
        head = await self.reader.readuntil(b"\r\n\r\n")
        fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:-2])
        size_bytes = int(fields[b"Content-Length"]) if has_body else 0
        return head, await self.reader.readexactly(size_bytes)


def run(
    handle: RequestHandler,
    scenario: Callable[[Peer], Coroutine[None, None, None]],
    limiter: ConnectionLimiter | None = None,
) -> None:
    """Run a scenario against a server whose request handler is `handle`."""

    async def main() -> None:
        server = HttpServer(
            handle,
            lambda _: None,
            limiter=limiter or new_connection_limiter(),
            headers={},
            unix_sockets=UnixSocketSettings(user="", group="", mode=None),
        )
        (place,) = await server.start([TcpAddress("127.0.0.1", 0)])
        reader, writer = await asyncio.open_connection(*place)
        async with asyncio.timeout(30):
            await scenario(Peer(server, reader, writer))
            writer.close()
            await server.close()

    asyncio.run(main())


async def echo(request: Request) -> HandlerResult:
    """Respond with the request's method, target and body."""
    try:
        body = await request.read()
    except ApiError as error:
        return Response(error.text.encode(), status=error.http_status)
    await asyncio.sleep(0)
    return Response(f"{request.method} {request.target} ".encode() + body)


def immediate(request: Request) -> HandlerResult:
    return Response(request.target.encode())
