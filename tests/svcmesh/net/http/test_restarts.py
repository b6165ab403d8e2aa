"""Requests that are in progress when an HTTP server stops, or queued when the next one starts."""

import asyncio
import socket
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path

import pytest

from svcmesh.lib.kept_sockets import KEPT_SOCKETS
from svcmesh.net.http import server as server_module
from svcmesh.net.http.listeners import ListenAddress, TcpAddress, UnixAddress, listener_names
from svcmesh.net.http.messages import (
    DeferredResponse,
    Request,
    RequestHandler,
    Response,
    Stream,
    without_waiting,
)
from svcmesh.net.http.server import HttpServer
from svcmesh.net.http.settings import UnixSocketSettings
from tests.support.builders import new_connection_limiter
from tests.support.kernel_features import needs_pollrdhup
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until
from tests.svcmesh.net.http.peer import GET, PUT, Peer, echo, immediate, run


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("LAST_REQUEST_S", "SHUTDOWN_S"):
        monkeypatch.setattr(server_module, name, 20.0)


async def begin_to_drain(peer: Peer) -> asyncio.Task[None]:
    """Start to drain the server, and return once it has stopped listening."""
    draining = asyncio.create_task(peer.server.drain())

    def is_refused() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(peer.writer.get_extra_info("peername")) != 0

    await until(is_refused)
    # The listener closes a few iterations of the event loop before the connections are told.
    await until(lambda: peer.server._shared.is_draining)
    return draining


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("earlier", [b"", GET])
@pytest.mark.parametrize("sent_bytes", [0, 10, len(PUT) - 2])
def test_draining_server_answers_one_more_request_on_an_open_connection(
    earlier: bytes, sent_bytes: int
) -> None:
    async def scenario(peer: Peer) -> None:
        if earlier:
            await peer.exchange(earlier)
        peer.writer.write(PUT[:sent_bytes])
        draining = await begin_to_drain(peer)
        head, body = await peer.exchange(PUT[sent_bytes:])
        assert (b"Connection: close" in head, body) == (True, b"PUT /a hello")
        await draining

    run(echo, scenario)


def test_draining_server_closes_a_connection_that_stays_idle() -> None:
    async def scenario(peer: Peer) -> None:
        await peer.exchange(GET)
        await peer.server.drain()
        assert await peer.reader.read() == b""

    run(echo, scenario)


async def blocking_task(request: Request) -> Response:
    await asyncio.sleep(0 if "wait=1ms" in request.target else 3600)
    return Response(request.target.encode())


def blocking_callback(request: Request) -> Response | DeferredResponse:
    return immediate(request) if "wait=1ms" in request.target else DeferredResponse()


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("handle", [blocking_task, blocking_callback])
@pytest.mark.parametrize("moment", ["before the drain", "during the drain", "before a leave"])
def test_blocking_query_is_repeated_without_its_wait(handle: RequestHandler, moment: str) -> None:
    query = GET.replace(b"/a", b"/a?wait=5m&index=7")

    async def scenario(peer: Peer) -> None:
        if moment == "during the drain":
            await peer.exchange(GET.replace(b"/a", b"/a?wait=1ms"))
            stopping = await begin_to_drain(peer)
            peer.writer.write(query)
        else:
            peer.writer.write(query)
            await until(peer.server.active_requests)
            is_leave = moment == "before a leave"
            stop = peer.server.end_blocking_queries if is_leave else peer.server.drain
            stopping = asyncio.create_task(stop())
        assert (await peer.exchange(b""))[1] == b"/a?index=7&wait=1ms"
        await stopping

    run(handle, scenario)


@pytest.mark.parametrize("method", [b"GET", b"PUT"])
def test_write_or_begun_response_is_not_repeated(method: bytes) -> None:
    calls, may_end = [], asyncio.Event()

    async def chunks():
        yield b"first"
        await may_end.wait()

    async def handle(request: Request) -> Response | Stream:
        calls.append(request.target)
        if method == b"GET":
            return Stream(chunks(), {})
        await may_end.wait()
        return Response()

    async def scenario(peer: Peer) -> None:
        peer.writer.write(method + b" /a?index=7 HTTP/1.1\r\n\r\n")
        await until(lambda: calls)
        await peer.server.end_blocking_queries()
        may_end.set()
        await peer.reader.readuntil(b"\r\n\r\n")
        assert calls == ["/a?index=7"]

    run(handle, scenario)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("/v1/kv/index=1", "/v1/kv/index=1"),
        ("/a?filter=index&wait=1s", "/a?filter=index&wait=1s"),
        ("/a?hash=ab", "/a?hash=ab&wait=1ms"),
        ("/a?changes&index=7&wait=1ms", "/a?changes&index=7&wait=1ms"),
    ],
)
def test_only_a_blocking_query_gets_the_shortest_wait(target: str, expected: str) -> None:
    assert without_waiting(target) == expected


@pytest.fixture(params=["tcp", "unix"])
def address(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ListenAddress]:
    with socket.create_server((OWN_ADDRESS, 0)) as free:
        tcp = TcpAddress(*free.getsockname())
    yield tcp if request.param == "tcp" else UnixAddress(tmp_path / "s")
    KEPT_SOCKETS.release()


async def start(address: ListenAddress, handle: RequestHandler, mode: int = 0o700) -> HttpServer:
    """Start a server as a new process would, with the sockets that are held."""
    settings = UnixSocketSettings(mode=mode)
    KEPT_SOCKETS.keep_only(listener_names([address], settings))
    server = HttpServer(
        handle, lambda _: None, limiter=new_connection_limiter(), headers={}, unix_sockets=settings
    )
    await server.start([address])
    return server


async def send(address: ListenAddress, data: bytes):
    if isinstance(address, UnixAddress):
        reader, writer = await asyncio.open_unix_connection(address.path)
    else:
        reader, writer = await asyncio.open_connection(address.host, address.port)
    writer.write(data.replace(b"1.1", b"1.0"))
    return reader, writer


@needs_pollrdhup
async def test_queued_requests_are_served_unless_the_client_of_a_write_has_gone(address) -> None:
    seen = []

    def handle(request: Request) -> Response:
        seen.append(request.target)
        return Response()

    await (await start(address, handle)).drain()
    _, gone = await send(address, PUT.replace(b"/a", b"/gone"))
    gone.close()
    await gone.wait_closed()
    waiting = [await send(address, PUT), await send(address, GET.replace(b"/a", b"/netcat"))]
    waiting[1][1].write_eof()

    server = await start(address, handle)
    for reader, writer in waiting:
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        writer.close()
    await server.close()
    assert seen == ["/a", "/netcat"]


@pytest.mark.parametrize("address", ["unix"], indirect=True)
@pytest.mark.parametrize("mode", [0o700, 0o770])
async def test_unix_socket_is_replaced_if_its_file_is_gone_or_its_mode_changes(
    address, mode
) -> None:
    await (await start(address, immediate)).close()
    if mode == 0o700:
        address.path.unlink()
    server = await start(address, immediate, mode)
    assert address.path.stat().st_mode & 0o777 == mode
    KEPT_SOCKETS.release()
    await server.close()
    assert not address.path.exists()


@pytest.mark.parametrize("address", ["tcp"], indirect=True)
async def test_two_servers_cannot_share_a_kept_socket(address) -> None:
    server = await start(address, immediate)
    with pytest.raises(OSError, match="in use"):
        await server.start([address])


@pytest.mark.usefixtures("patient")
def test_endless_response_does_not_delay_the_stop() -> None:
    async def lines() -> AsyncGenerator[bytes]:
        yield b"first line"
        await asyncio.Event().wait()

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await peer.reader.readuntil(b"first line")
        async with asyncio.timeout(server_module.SHUTDOWN_S / 2):
            await peer.server.drain()
        assert await peer.reader.read() == b"\r\n"

    run(lambda _: Stream(lines(), {}, is_endless=True), scenario)
