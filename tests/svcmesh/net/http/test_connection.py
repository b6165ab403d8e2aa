"""HTTP/1.1 protocol behavior of a server connection, independent of any endpoint."""

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator, Awaitable

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.write_steps import must_finish, several_steps
from svcmesh.net.http import connection as connection_module
from svcmesh.net.http import server as server_module
from svcmesh.net.http.limits import (
    BODY_BYTES_MAX,
    HEAD_BYTES_MAX,
    HEAD_S,
    KEEP_ALIVE_S,
    PIPELINED_MAX,
    STALL_S,
    ConnectionLimiter,
)
from svcmesh.net.http.messages import (
    DeferredResponse,
    HandlerResult,
    Request,
    RequestHandler,
    Response,
    Stream,
)
from tests.support.patience import until
from tests.svcmesh.net.http.peer import GET, PUT, Peer, echo, immediate, run


def later(request: Request) -> Awaitable[HandlerResult]:
    pending = DeferredResponse()
    answer = Response(request.target.encode())
    asyncio.get_running_loop().call_later(0.001, pending.resolve, answer)
    return pending


@pytest.mark.parametrize("handle", [echo, immediate, later])
def test_pipelined_requests_are_answered_in_order(handle: RequestHandler) -> None:
    async def scenario(peer: Peer) -> None:
        numbers = range(PIPELINED_MAX)
        peer.writer.write(b"".join(GET.replace(b"/a", b"/%d." % number) for number in numbers))
        for number in numbers:
            assert b"/%d." % number in (await peer.exchange(b""))[1]

    run(handle, scenario)


@pytest.mark.parametrize("handle", [echo, immediate, later])
@pytest.mark.parametrize("count", [1, 3, 40])
def test_invalid_pipelined_request_gets_its_error_after_the_earlier_responses(handle, count):
    async def scenario(peer):
        peer.writer.write(GET * count + b"GET /\x01 HTTP/1.1\r\n\r\n" + GET)
        assert re.findall(rb"HTTP/1.1 (\d+)", await peer.reader.read()) == [
            *[b"200"] * count,
            b"400",
        ]

    run(handle, scenario)


def test_queued_request_whose_body_turns_out_invalid_is_not_handled():
    data = GET + b"PUT /b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n\xff\r\nxyz"

    async def scenario(peer):
        peer.writer.write(data)
        assert re.findall(rb"HTTP/1.1 (\d+)", await peer.reader.read()) == [b"200", b"400"]

    run(later, scenario)


def test_request_in_progress_whose_body_turns_out_invalid_gets_400():
    async def scenario(peer):
        head = b"PUT /a HTTP/1.1\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"
        peer.writer.write(head)
        await peer.reader.readuntil(b"100 Continue\r\n\r\n")
        assert (await peer.exchange(b"xyz"))[1] == b"400 Bad Request"

    run(echo, scenario)


def test_request_that_waits_for_its_turn_is_not_a_slow_client():
    pending = []

    def handle(request):
        pending.append(DeferredResponse())
        return pending[0] if len(pending) == 1 else immediate(request)

    async def scenario(peer):
        peer.writer.write(GET + GET + GET[:-2])
        await until(lambda: pending)
        peer.server.check_timeouts(asyncio.get_running_loop().time() + HEAD_S + 1)
        pending[0].resolve(Response(b"/a"))
        assert [(await peer.exchange(data))[1] for data in (b"", b"", b"\r\n")] == [b"/a"] * 3

    run(handle, scenario)


def test_too_many_pipelined_requests_close_the_connection() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET * (2 * PIPELINED_MAX))
        with contextlib.suppress(ConnectionError):
            assert (await peer.reader.read()).count(b"GET /a") <= PIPELINED_MAX

    run(echo, scenario)


@pytest.mark.parametrize("size", [1, 7, 30])
def test_fragmented_request_is_reassembled(size: int) -> None:
    async def scenario(peer: Peer) -> None:
        for start in range(0, len(PUT), size):
            peer.writer.write(PUT[start : start + size])
            await peer.writer.drain()
            await asyncio.sleep(0.0005)
        assert (await peer.exchange(b""))[1] == b"PUT /a hello"
        assert (await peer.exchange(GET))[1] == b"GET /a "

    run(echo, scenario)


def test_chunked_body_is_joined_and_trailers_do_not_leak_into_the_next_request() -> None:
    def fields(request: Request) -> Awaitable[HandlerResult]:
        async def answer() -> HandlerResult:
            return Response(await request.read() + repr(sorted(request.headers)).encode())

        return answer()

    async def scenario(peer: Peer) -> None:
        head = b"PUT /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        body = b"2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\nX-Trailer: 1\r\n\r\n"
        answer = await peer.exchange(head + body + GET)
        assert answer[1] == b"hello['host', 'transfer-encoding']"
        assert (await peer.exchange(b""))[1] == b"['host']"

    run(fields, scenario)


@pytest.mark.parametrize("request_", [GET, PUT])
def test_protocol_upgrade_is_ignored(request_: bytes) -> None:
    async def scenario(peer: Peer) -> None:
        upgrade = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n"
        for _ in range(2):
            head, body = await peer.exchange(request_.replace(b"Host", upgrade + b"Host"))
            assert head.startswith(b"HTTP/1.1 200 OK")
            assert body in (b"GET /a ", b"PUT /a hello")

    run(echo, scenario)


def test_head_response_has_content_length_but_no_body() -> None:
    async def scenario(peer: Peer) -> None:
        head, _ = await peer.exchange(GET.replace(b"GET", b"HEAD"), has_body=False)
        assert b"Content-Length: 2\r\n" in head
        assert (await peer.exchange(GET))[1] == b"/a"

    run(immediate, scenario)


@pytest.mark.parametrize(
    ("field", "says"),
    [
        (b"Connection: keep-alive", b"Connection: keep-alive"),
        (b"X: y", b"Connection: close"),
        (b"Proxy-Connection: keep-alive", b"Connection: close"),
    ],
)
def test_http_1_0_response_has_a_connection_header(field: bytes, says: bytes) -> None:
    async def scenario(peer: Peer) -> None:
        request = GET.replace(b"1.1", b"1.0").replace(b"Host: a", field)
        head, body = await peer.exchange(request)
        assert says + b"\r\n" in head
        assert body == b"/a"
        if says.endswith(b"close"):
            assert await peer.reader.read() == b""
        else:
            assert (await peer.exchange(request))[1] == b"/a"

    run(immediate, scenario)


def test_long_headers_are_accepted_up_to_the_limit() -> None:
    async def scenario(peer: Peer) -> None:
        field = b"Cookie: " + b"x" * 64 * 1024 + b"\r\n"
        assert (await peer.exchange(GET.replace(b"Host", field + b"Host")))[1] == b"/a"
        peer.writer.write(GET[:-2] + b"Cookie: " + b"x" * (HEAD_BYTES_MAX + 64 * 1024))
        assert (await peer.reader.read()).startswith(b"HTTP/1.1 431 ")

    run(immediate, scenario)


def test_unread_body_is_discarded_and_the_connection_stays_usable() -> None:
    async def scenario(peer: Peer) -> None:
        for _ in range(2):
            head = PUT.replace(b"Length: 5\r\n\r\nhello", b"Length: 300000\r\n\r\n")
            assert (await peer.exchange(head))[1] == b"/a"
            peer.writer.write(b"x" * 300_000)
        assert (await peer.exchange(GET))[1] == b"/a"

    run(immediate, scenario)


def test_oversized_body_gets_a_readable_413() -> None:
    async def scenario(peer: Peer) -> None:
        size = BODY_BYTES_MAX * 4
        peer.writer.write(PUT.replace(b"Length: 5\r\n\r\nhello", b"Length: %d\r\n\r\n" % size))
        peer.writer.write(b"x" * size)
        head, body = await peer.exchange(b"")
        assert head.startswith(b"HTTP/1.1 413 ")
        assert b"Connection: close\r\n" in head
        assert body.startswith(b"Request body(%d bytes) too large" % size)
        assert await peer.reader.read() == b""

    run(echo, scenario)


@pytest.mark.parametrize("size_bytes", [None, 5])
@pytest.mark.parametrize("version", [b"1.0", b"1.1"])
def test_stream_is_framed_correctly_for_each_http_version(
    size_bytes: int | None, version: bytes
) -> None:
    async def pieces() -> AsyncGenerator[bytes]:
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


@pytest.mark.parametrize(("kind", "is_bug"), [(SvcmeshError, False), (ValueError, True)])
def test_failed_stream_is_cut_short_and_logs_a_traceback_only_for_a_bug(kind, is_bug, caplog):
    async def pieces():
        yield b"first"
        raise kind("the source is gone")

    async def scenario(peer):
        peer.writer.write(GET)
        with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
            await peer.reader.readuntil(b"first\r\n0\r\n\r\n")

    run(lambda _: Stream(pieces(), {}), scenario)
    assert "GET /a: the source is gone" in caplog.text
    assert ("Traceback" in caplog.text) == is_bug


def test_stream_applies_backpressure_and_closes_on_disconnect() -> None:
    made, ended = [], asyncio.Event()

    async def pieces() -> AsyncGenerator[bytes]:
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


@pytest.mark.parametrize(
    ("request_", "linger_s"), [(GET, 0.01), (GET.replace(b"/a", b"/a?index=1"), 60.0), (PUT, 60.0)]
)
def test_handler_is_canceled_on_disconnect(request_: bytes, linger_s: float, monkeypatch) -> None:
    monkeypatch.setattr(connection_module, "LINGER_S", linger_s)
    begun, ended = asyncio.Event(), asyncio.Event()

    async def forever(_: Request) -> HandlerResult:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
        return None

    async def scenario(peer: Peer) -> None:
        peer.writer.write(request_)
        await begun.wait()
        peer.writer.close()
        await ended.wait()

    run(forever, scenario)


def test_handler_that_must_finish_outlives_its_connection(caplog) -> None:
    begun, resumed, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def write(request: Request) -> HandlerResult:
        with several_steps():
            must_finish()
            begun.set()
            await resumed.wait()
            ended.set()
        return Response(b"too late")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(PUT)
        await begun.wait()
        peer.writer.write_eof()
        assert await peer.reader.read() == b""
        resumed.set()
        await ended.wait()

    run(write, scenario)
    assert not caplog.records


def test_abandoned_write_does_not_count_as_a_connection() -> None:
    begun, resumed = asyncio.Event(), asyncio.Event()
    limiter = ConnectionLimiter(total_max=1, per_client_max=lambda: 0)

    async def write(request: Request) -> HandlerResult:
        with several_steps():
            must_finish()
            begun.set()
            await resumed.wait()
        return Response()

    async def scenario(peer: Peer) -> None:
        peer.writer.write(PUT)
        await begun.wait()
        assert not limiter.try_acquire("127.0.0.1")
        peer.writer.write_eof()
        await until(lambda: limiter.try_acquire("127.0.0.1"))
        resumed.set()

    run(write, scenario, limiter)


@pytest.mark.parametrize(
    ("sent", "patience_s"),
    [(b"", KEEP_ALIVE_S), (GET, KEEP_ALIVE_S), (GET[:-2], HEAD_S), (PUT[:-1], STALL_S)],
)
def test_idle_or_stalled_client_is_disconnected_after_its_timeout(
    sent: bytes, patience_s: float
) -> None:
    async def scenario(peer: Peer) -> None:
        now = asyncio.get_running_loop().time()
        peer.writer.write(sent)
        await asyncio.sleep(0.05)
        if sent == GET:
            await peer.exchange(b"")
        peer.server.check_timeouts(now + patience_s - 1)
        await asyncio.sleep(0.01)
        assert not peer.reader.at_eof()
        peer.server.check_timeouts(now + patience_s + 1)
        assert await peer.reader.read() == b""

    run(echo, scenario)


def test_timeouts_are_checked_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "TIMEOUT_CHECK_BATCH", 1)

    async def scenario(peer: Peer) -> None:
        address = peer.writer.get_extra_info("peername")
        reader, writer = await asyncio.open_connection(*address)
        await asyncio.sleep(0.02)
        late = asyncio.get_running_loop().time() + 2 * KEEP_ALIVE_S
        for count in (1, 2):
            peer.server.check_timeouts(late)
            await asyncio.sleep(0.02)
            assert [peer.reader.at_eof(), reader.at_eof()].count(True) == count
        writer.close()

    run(echo, scenario)


def test_client_waiting_for_a_response_does_not_time_out() -> None:
    begun, release = asyncio.Event(), asyncio.Event()

    async def later(_: Request) -> HandlerResult:
        begun.set()
        await release.wait()
        return Response(b"news")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await begun.wait()
        peer.server.check_timeouts(asyncio.get_running_loop().time() + 10 * KEEP_ALIVE_S)
        release.set()
        assert (await peer.exchange(b""))[1] == b"news"

    run(later, scenario)


def test_response_in_progress_finishes_on_shutdown() -> None:
    begun = asyncio.Event()

    async def slowly(_: Request) -> HandlerResult:
        begun.set()
        await asyncio.sleep(0.1)
        return Response(b"done")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await begun.wait()
        closing = asyncio.create_task(peer.server.close())
        head, body = await peer.exchange(b"")
        assert b"Connection: close\r\n" in head
        assert body == b"done"
        await closing

    run(slowly, scenario)


def test_request_with_a_pending_body_is_served_on_shutdown() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(PUT[:-2])
        await asyncio.sleep(0.02)
        closing = asyncio.create_task(peer.server.close())
        await asyncio.sleep(0.02)
        head, body = await peer.exchange(PUT[-2:])
        assert b"Connection: close\r\n" in head
        assert body == b"PUT /a hello"
        await closing

    run(echo, scenario)


def test_header_injection_is_prevented() -> None:
    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        assert b"X-Evil" not in await peer.reader.read()

    run(lambda _: Response(headers={"Location": "a\r\nX-Evil: b"}), scenario)


def test_response_after_disconnect_is_dropped() -> None:
    held = DeferredResponse()
    received = asyncio.Event()

    def hold(request: Request) -> HandlerResult | Awaitable[HandlerResult]:
        if request.target == "/b":
            return Response(b"still here")
        received.set()
        return held

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        await received.wait()
        place = peer.writer.get_extra_info("peername")
        peer.writer.transport.abort()
        reader, writer = await asyncio.open_connection(*place)
        held.resolve(Response(b"too late"))
        other = Peer(peer.server, reader, writer)
        assert (await other.exchange(GET.replace(b"/a", b"/b")))[1] == b"still here"
        writer.close()

    run(hold, scenario)


def test_read_is_answered_after_the_client_has_closed_its_sending_side(monkeypatch) -> None:
    monkeypatch.setattr(connection_module, "LINGER_S", 60.0)

    async def slowly(_: Request) -> HandlerResult:
        await asyncio.sleep(0.02)
        return Response(b"done")

    async def scenario(peer: Peer) -> None:
        peer.writer.write(GET)
        peer.writer.write_eof()
        assert (await peer.reader.read()).endswith(b"Connection: close\r\n\r\ndone")

    run(slowly, scenario)
