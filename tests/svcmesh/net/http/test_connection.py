"""HTTP/1.1 protocol behavior of a server connection, independent of any endpoint."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine

import pytest

from svcmesh.net.http import server as server_module
from svcmesh.net.http.limits import (
    BODY_BYTES_MAX,
    HEAD_BYTES_MAX,
    HEAD_S,
    KEEP_ALIVE_S,
    PIPELINED_MAX,
    STALL_S,
    ConnectionBounds,
)
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.http.messages import Answer, ApiError, Handle, Pending, Request, Response, Stream
from svcmesh.net.http.server import HttpServer
from svcmesh.net.http.settings import UnixSocketSettings

GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
PUT = b"PUT /a HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello"


class Peer:
    """A client with one connection."""

    def __init__(
        self, server: HttpServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.server, self.reader, self.writer = server, reader, writer

    async def ask(self, data: bytes, *, has_body: bool = True) -> tuple[bytes, bytes]:
        """Send bytes, and return the head and body of one response."""
        self.writer.write(data)
        head = await self.reader.readuntil(b"\r\n\r\n")
        fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:-2])
        size_bytes = int(fields[b"Content-Length"]) if has_body else 0
        return head, await self.reader.readexactly(size_bytes)


def run(handle: Handle, scenario: Callable[[Peer], Coroutine[None, None, None]]) -> None:
    """Run a scenario against a server whose request handler is `handle`."""

    async def main() -> None:
        server = HttpServer(
            handle,
            lambda _: None,
            bounds=ConnectionBounds(),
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


async def echo(request: Request) -> Answer:
    """Respond with the request's method, target and body."""
    try:
        body = await request.read()
    except ApiError as error:
        return Response(error.text.encode(), status=error.http_status)
    await asyncio.sleep(0)
    return Response(f"{request.method} {request.target} ".encode() + body)


def at_once(request: Request) -> Answer:
    return Response(request.target.encode())


def later(request: Request) -> Awaitable[Answer]:
    pending = Pending()
    answer = Response(request.target.encode())
    asyncio.get_running_loop().call_later(0.001, pending.settle, answer)
    return pending


@pytest.mark.parametrize("handle", [echo, at_once, later])
def test_pipelined_requests_are_answered_in_order(handle: Handle) -> None:
    async def scenario(peer: Peer) -> None:
        numbers = range(PIPELINED_MAX)
        peer.writer.write(b"".join(GET.replace(b"/a", b"/%d." % number) for number in numbers))
        for number in numbers:
            assert b"/%d." % number in (await peer.ask(b""))[1]

    run(handle, scenario)


def test_who_sends_more_requests_than_can_wait_is_hung_up_on() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET * (2 * PIPELINED_MAX))
        with contextlib.suppress(ConnectionError):
            assert (await peer.reader.read()).count(b"GET /a") <= PIPELINED_MAX

    run(echo, scenario)


@pytest.mark.parametrize("size", [1, 7, 30])
def test_a_request_may_come_in_pieces(size: int) -> None:
    async def scenario(peer: Peer) -> None:
        for start in range(0, len(PUT), size):
            peer.writer.write(PUT[start : start + size])
            await peer.writer.drain()
            await asyncio.sleep(0.0005)
        assert (await peer.ask(b""))[1] == b"PUT /a hello"
        assert (await peer.ask(GET))[1] == b"GET /a "

    run(echo, scenario)


def test_a_chunked_body_is_one_body_and_its_trailers_are_of_no_other_request() -> None:
    def fields(request: Request) -> Awaitable[Answer]:
        async def answer() -> Answer:
            return Response(await request.read() + repr(sorted(request.headers)).encode())

        return answer()

    async def scenario(peer: Peer) -> None:
        head = b"PUT /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        body = b"2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\nX-Trailer: 1\r\n\r\n"
        answer = await peer.ask(head + body + GET)
        assert answer[1] == b"hello['host', 'transfer-encoding']"
        assert (await peer.ask(b""))[1] == b"['host']"

    run(fields, scenario)


@pytest.mark.parametrize("request_", [GET, PUT])
def test_nobody_is_upgraded_to_another_protocol(request_: bytes) -> None:
    async def scenario(peer: Peer) -> None:
        wish = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n"
        for _ in range(2):
            head, body = await peer.ask(request_.replace(b"Host", wish + b"Host"))
            assert head.startswith(b"HTTP/1.1 200 OK")
            assert body in (b"GET /a ", b"PUT /a hello")

    run(echo, scenario)


def test_an_answer_to_head_has_the_length_of_a_body_and_none() -> None:
    async def scenario(peer: Peer) -> None:
        head, _ = await peer.ask(GET.replace(b"GET", b"HEAD"), has_body=False)
        assert b"Content-Length: 2\r\n" in head
        assert (await peer.ask(GET))[1] == b"/a"

    run(at_once, scenario)


@pytest.mark.parametrize(
    ("field", "says"),
    [(b"Connection: keep-alive", b"Connection: keep-alive"), (b"X: y", b"Connection: close")],
)
def test_a_client_of_http_1_0_is_told_whether_the_connection_stays(
    field: bytes, says: bytes
) -> None:
    async def scenario(peer: Peer) -> None:
        request = GET.replace(b"1.1", b"1.0").replace(b"Host: a", field)
        head, body = await peer.ask(request)
        assert says + b"\r\n" in head
        assert body == b"/a"
        if says.endswith(b"close"):
            assert await peer.reader.read() == b""
        else:
            assert (await peer.ask(request))[1] == b"/a"

    run(at_once, scenario)


def test_header_fields_may_be_long_but_not_endless() -> None:
    async def scenario(peer: Peer) -> None:
        field = b"Cookie: " + b"x" * 64 * 1024 + b"\r\n"
        assert (await peer.ask(GET.replace(b"Host", field + b"Host")))[1] == b"/a"
        peer.writer.write(GET[:-2] + b"Cookie: " + b"x" * (HEAD_BYTES_MAX + 64 * 1024))
        assert (await peer.reader.read()).startswith(b"HTTP/1.1 431 ")

    run(at_once, scenario)


def test_a_body_that_the_handler_did_not_want_does_no_harm() -> None:
    async def scenario(peer: Peer) -> None:
        for _ in range(2):
            head = PUT.replace(b"Length: 5\r\n\r\nhello", b"Length: 300000\r\n\r\n")
            assert (await peer.ask(head))[1] == b"/a"
            peer.writer.write(b"x" * 300_000)
        assert (await peer.ask(GET))[1] == b"/a"

    run(at_once, scenario)


def test_a_body_that_is_too_large_is_refused_and_the_client_can_read_that() -> None:
    async def scenario(peer: Peer) -> None:
        size = BODY_BYTES_MAX * 4
        peer.writer.write(PUT.replace(b"Length: 5\r\n\r\nhello", b"Length: %d\r\n\r\n" % size))
        peer.writer.write(b"x" * size)
        head, body = await peer.ask(b"")
        assert head.startswith(b"HTTP/1.1 413 ")
        assert b"Connection: close\r\n" in head
        assert body.startswith(b"Request body(%d bytes) too large" % size)
        assert await peer.reader.read() == b""

    run(echo, scenario)


@pytest.mark.parametrize("size_bytes", [None, 5])
@pytest.mark.parametrize("version", [b"1.0", b"1.1"])
def test_a_stream_is_whole_for_every_client(size_bytes: int | None, version: bytes) -> None:
    async def pieces() -> AsyncGenerator[bytes, None]:
        for piece in (b"he", b"", b"llo"):
            yield piece

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET.replace(b"1.1\r\n", version + b"\r\nConnection: close\r\n"))
        head, _, body = (await peer.reader.read()).partition(b"\r\n\r\n")
        is_chunked = size_bytes is None and version == b"1.1"
        assert (b"Transfer-Encoding: chunked" in head) == is_chunked
        assert (b"Content-Length: 5" in head) == (size_bytes is not None)
        assert body == (b"2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n" if is_chunked else b"hello")

    run(lambda _: Stream(pieces(), {}, size_bytes), scenario)


def test_a_stream_waits_for_its_reader_and_ends_with_it() -> None:
    made, ended = [], asyncio.Event()

    async def pieces() -> AsyncGenerator[bytes, None]:
        try:
            while True:
                made.append(1)
                yield b"x" * 64 * 1024
        finally:
            ended.set()

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await peer.reader.readexactly(100)
        count = 0
        while count < len(made):
            count = len(made)
            await asyncio.sleep(0.1)
        peer.writer.transport.abort()
        await ended.wait()

    run(lambda _: Stream(pieces(), {}), scenario)


def test_a_handler_ends_with_its_client() -> None:
    begun, ended = asyncio.Event(), asyncio.Event()

    async def forever(_: Request) -> Answer:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
        return None

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await begun.wait()
        peer.writer.close()
        await ended.wait()

    run(forever, scenario)


@pytest.mark.parametrize(
    ("sent", "patience_s"),
    [(b"", KEEP_ALIVE_S), (GET, KEEP_ALIVE_S), (GET[:-2], HEAD_S), (PUT[:-1], STALL_S)],
)
def test_a_quiet_client_is_hung_up_on_in_time(sent: bytes, patience_s: float) -> None:
    async def scenario(peer: Peer) -> None:
        now = asyncio.get_running_loop().time()
        peer.writer.write(sent)
        await asyncio.sleep(0.05)
        if sent == GET:
            await peer.ask(b"")
        peer.server.look(now + patience_s - 1)
        await asyncio.sleep(0.01)
        assert not peer.reader.at_eof()
        peer.server.look(now + patience_s + 1)
        assert await peer.reader.read() == b""

    run(echo, scenario)


def test_many_clients_are_looked_at_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "LOOKED_AT_MAX", 1)

    async def scenario(peer: Peer) -> None:
        address = peer.writer.get_extra_info("peername")
        reader, writer = await asyncio.open_connection(*address)
        await asyncio.sleep(0.02)
        late = asyncio.get_running_loop().time() + 2 * KEEP_ALIVE_S
        for count in (1, 2):
            peer.server.look(late)
            await asyncio.sleep(0.02)
            assert [peer.reader.at_eof(), reader.at_eof()].count(True) == count
        writer.close()

    run(echo, scenario)


def test_who_waits_for_an_answer_is_not_hung_up_on() -> None:
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def later(_: Request) -> Answer:
        begun.set()
        await go_on.wait()
        return Response(b"news")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await begun.wait()
        peer.server.look(asyncio.get_running_loop().time() + 10 * KEEP_ALIVE_S)
        go_on.set()
        assert (await peer.ask(b""))[1] == b"news"

    run(later, scenario)


def test_the_answer_that_is_under_way_is_finished_when_the_server_closes() -> None:
    begun = asyncio.Event()

    async def slowly(_: Request) -> Answer:
        begun.set()
        await asyncio.sleep(0.1)
        return Response(b"done")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await begun.wait()
        closing = asyncio.create_task(peer.server.close())
        head, body = await peer.ask(b"")
        assert b"Connection: close\r\n" in head
        assert body == b"done"
        await closing

    run(slowly, scenario)


def test_a_request_whose_body_is_on_its_way_is_answered_when_the_server_closes() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(PUT[:-2])
        await asyncio.sleep(0.02)
        closing = asyncio.create_task(peer.server.close())
        await asyncio.sleep(0.02)
        head, body = await peer.ask(PUT[-2:])
        assert b"Connection: close\r\n" in head
        assert body == b"PUT /a hello"
        await closing

    run(echo, scenario)


def test_a_header_cannot_be_broken_out_of() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        assert b"X-Evil" not in await peer.reader.read()

    run(lambda _: Response(headers={"Location": "a\r\nX-Evil: b"}), scenario)


def test_an_answer_that_comes_after_the_client_has_gone_is_dropped() -> None:
    held = Pending()
    asked = asyncio.Event()

    def hold(request: Request) -> Answer | Awaitable[Answer]:
        if request.target == "/b":
            return Response(b"still here")
        asked.set()
        return held

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await asked.wait()
        place = peer.writer.get_extra_info("peername")
        peer.writer.transport.abort()
        reader, writer = await asyncio.open_connection(*place)
        held.settle(Response(b"too late"))
        other = Peer(peer.server, reader, writer)
        assert (await other.ask(GET.replace(b"/a", b"/b")))[1] == b"still here"
        writer.close()

    run(hold, scenario)
