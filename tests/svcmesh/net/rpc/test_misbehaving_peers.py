"""A misbehaving RPC peer loses only its own connection, and uses bounded memory."""

import asyncio
import struct
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf, nan

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from svcmesh.net.rpc import (
    Connection,
    IncomingTlsPolicy,
    Methods,
    RpcError,
    RpcLimits,
    RpcPool,
    RpcServer,
)
from svcmesh.net.rpc.errors import RpcClosedError, RpcRefusedError, RpcTimeoutError
from svcmesh.net.rpc.serving import DEADLINE_S_MAX, seconds_untrusted
from tests.support.builders import new_rpc_pool, new_rpc_server
from tests.support.listeners import close_listener
from tests.support.networks import needs_ipv6
from tests.svcmesh.net.rpc.raw_frames import Recorder, frame, repeat
from tests.svcmesh.net.rpc.wire import raw

Address = tuple[str, int]


HELLO = frame(4, "hello", "")


async def echo(body: object, _: float) -> object:
    return body


async def seconds_left(_: object, left: float) -> float:
    return left


def break_down(_: object) -> None:
    raise LookupError("a bug")


METHODS = Methods(
    {"echo": echo, "seconds_left": seconds_left, "repeat": repeat}, {"break": break_down}
)

Scenario = Callable[[RpcServer, Address], Awaitable[None]]


def serve(
    scenario: Scenario,
    *,
    bounds: RpcLimits | None = None,
    rules: IncomingTlsPolicy | None = None,
    held_bytes_max: int = 1 << 30,
) -> None:
    """Run a scenario against a server, then check that a well-behaved client is still served."""

    async def main() -> None:
        server = new_rpc_server(METHODS, limits=bounds, policy=rules, held_bytes_max=held_bytes_max)
        address = await server.start("127.0.0.1", 0)
        pool = new_rpc_pool()
        try:
            async with asyncio.timeout(60):
                await scenario(server, address)
                assert await pool.call(address, raw("echo", 1), timeout_s=5) == 1
        finally:
            await pool.close()
            await server.close()

    asyncio.run(main())


async def until(condition: Callable[[], object]) -> None:
    """Yield to the server until `condition()` is true. `serve` enforces the timeout."""
    while not condition():  # noqa: ASYNC110 -- there is no event to wait for
        await asyncio.sleep(0)


async def read_until_closed(reader: asyncio.StreamReader) -> None:
    with suppress(ConnectionError):
        while await reader.read(65_536):
            continue


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"", "refused.handshake-timeout"),
        (HELLO + struct.pack(">I", 1000) + b"half", "dropped.frame-unfinished"),
        (HELLO + b"\x00", "dropped.frame-unfinished"),
        (HELLO + struct.pack(">I", 2**31), "dropped.frame-too-large"),
        (HELLO + struct.pack(">I", 1) + b"\xc1", "dropped.frame-unreadable"),
        (HELLO + struct.pack(">I", 3) + b"\x81\x90\x01", "dropped.frame-unreadable"),
        (HELLO + frame(0, "id", "echo", 1, 1), "dropped.frame-unreadable"),
        (HELLO + frame(3, "break", [[]] * 20_000), "dropped.frame-unreadable"),
        (HELLO + frame(3, "break", [{}] * 20_000), "dropped.frame-unreadable"),
        (b"GET / HTTP/1.1\r\n\r\n", "dropped.frame-too-large"),
        (b"\x16\x03\x01\x00\x05hello", "refused.tls-unknown"),
    ],
)
def test_invalid_and_incomplete_frames_close_the_connection(sent: bytes, reason: str) -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        reader, writer = await asyncio.open_connection(*to)
        writer.write(sent)
        await read_until_closed(reader)
        writer.close()
        assert server.counters[reason] == 1

    # Use a short handshake timeout only in the case that tests it.
    rules = IncomingTlsPolicy(handshake_timeout_s=5 if sent else 0.1)
    serve(scenario, bounds=RpcLimits(stall_s=0.1), rules=rules)


def test_port_check_is_not_counted_as_a_rejection() -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        reader, writer = await asyncio.open_connection(*to)
        writer.close()
        await read_until_closed(reader)
        await until(lambda: server.counters["silent"])
        assert not [key for key in server.counters if key.startswith(("refused", "dropped"))]

    serve(scenario)


def test_peer_that_never_reads_is_paused_and_then_dropped(monkeypatch) -> None:
    bounds = RpcLimits(paused_bytes=100_000, unsent_bytes_max=2_000_000, stall_s=0.3)

    async def scenario(server: RpcServer, to: Address) -> None:
        _, writer = await asyncio.open_connection(*to)
        writer.transport.pause_reading()
        writer.write(HELLO)
        await until(lambda: server.connections)
        (connection,) = server.connections
        # Simulate time, or a slow machine could reach `stall_s` before the buffers are full.
        loop = asyncio.get_running_loop()
        now = loop.time()
        monkeypatch.setattr(loop, "time", lambda: now)
        peak_bytes, is_paused = 0, False
        while not server.counters["dropped.stalled"]:
            if writer.transport.get_write_buffer_size() < 1_000_000:
                writer.write(frame(0, 1, "echo", b"x" * 20_000, 60_000))
            else:
                is_paused = True
            peak_bytes = max([peak_bytes, *(one.held_bytes for one in server.connections)])
            # The server may pause in the middle of a frame, whose timeout could then expire first.
            connection._cancel_timeout("frame-unfinished")
            now += 0.0002
            await asyncio.sleep(0)
        monkeypatch.undo()
        # The server stopped reading calls, and packed few of the responses that it could not send.
        assert is_paused
        assert 0 < peak_bytes < 200_000
        assert server.counters["dropped.unsent"] == 0
        await until(lambda: not server.connections)
        writer.transport.abort()

    serve(scenario, bounds=bounds)


def test_peer_that_leaves_its_responses_unread_is_dropped_with_a_warning(caplog) -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        _, writer = await asyncio.open_connection(*to)
        writer.transport.pause_reading()
        writer.write(HELLO)
        for call_id in range(100):
            writer.write(frame(0, call_id, "repeat", 500_000, 60_000))
        while "closed the connection from 127.0.0.1: it has stopped reading" not in caplog.text:
            assert all(one.held_bytes < 600_000 for one in server.connections)
            await asyncio.sleep(0.001)
        assert server.counters["dropped.stalled"] == 1
        await until(lambda: not server.connections)
        writer.transport.abort()

    serve(scenario, bounds=RpcLimits(stall_s=0.1))


def test_largest_memory_consumer_is_dropped_at_the_server_limit() -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        large, small = struct.pack(">I", 4_000_000), struct.pack(">I", 4_000_000)
        reader, greedy = await asyncio.open_connection(*to)
        greedy.write(HELLO + large + b"x" * 2_000_000)
        await until(lambda: any(one.held_bytes > 1_900_000 for one in server.connections))
        modest = [await asyncio.open_connection(*to) for _ in range(3)]
        for _, writer in modest:
            writer.write(HELLO + small + b"x" * 500_000)
        await read_until_closed(reader)
        assert server.counters["dropped.memory"] == 1
        assert len(server.connections) == 3
        for writer in (greedy, *(writer for _, writer in modest)):
            writer.transport.abort()

    serve(scenario, held_bytes_max=3_000_000)


def test_connections_per_address_are_limited() -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        held = [await asyncio.open_connection(*to) for _ in range(3)]
        for _, writer in held:
            writer.write(HELLO)
        await until(lambda: len(server.connections) == 3)
        pool = new_rpc_pool()
        with pytest.raises(RpcRefusedError, match="3 connections already"):
            await pool.call(to, raw("echo", 1), timeout_s=5)
        assert server.counters["refused.connections-of-address"] == 1
        held[0][1].transport.abort()
        await until(lambda: len(server.connections) < 3)
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        await pool.close()
        for _, writer in held:
            writer.transport.abort()
        await until(lambda: not server.connections)

    serve(scenario, rules=IncomingTlsPolicy(per_address_max=3))


def test_call_with_too_many_lists_is_rejected_without_closing_the_connection() -> None:
    async def scenario(server: RpcServer, to: Address) -> None:
        pool, most = new_rpc_pool(), RpcLimits().call_containers_max
        rows: list[list[int]] = [[]] * (most - 2)  # The frame and the body are lists too.
        assert await pool.call(to, raw("echo", rows), timeout_s=5) == rows
        connections = set(server.connections)
        with pytest.raises(RpcRefusedError, match=f"more than {most} lists and maps"):
            await pool.call(to, raw("echo", [*rows, []]), timeout_s=5)
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        assert set(server.connections) == connections
        await pool.close()

    serve(scenario)


def test_oversized_frames_are_rejected_before_sending() -> None:
    async def scenario(_: RpcServer, to: Address) -> None:
        bounds = RpcLimits(call_bytes_max=1000, frame_bytes_max=1000)
        pool = new_rpc_pool(limits=bounds)
        with pytest.raises(RpcRefusedError, match="RPC request is too large"):
            await pool.call(to, raw("echo", b"x" * 1000), timeout_s=5)
        with pytest.raises(RpcError) as raised:
            await pool.call(to, raw("repeat", 1000), timeout_s=5)
        assert raised.value.code == "too-large"
        await pool.close()

    serve(scenario, bounds=RpcLimits(frame_bytes_max=1000, response_bytes_max=1000))


def test_failing_notification_handler_keeps_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(_: RpcServer, to: Address) -> None:
        pool = new_rpc_pool()
        pool.notify(to, raw("break", 1))
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        pool.notify(to, raw("break", 1))
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        assert pool.counters["dialled"] == 1
        await pool.close()

    serve(scenario)
    assert caplog.text.count("error in an RPC note handler") == 2


def test_large_call_with_few_containers_is_served() -> None:
    async def scenario(_: RpcServer, to: Address) -> None:
        pool = new_rpc_pool()
        body = [[b"x" * 1000, {"flags": 0}]] * 2000
        assert await pool.call(to, raw("echo", body), timeout_s=5) == body
        await pool.close()

    serve(scenario)


def test_requested_deadline_is_clamped() -> None:
    async def scenario(_: RpcServer, to: Address) -> None:
        reader, writer = await asyncio.open_connection(*to)
        writer.write(HELLO + frame(0, 1, "seconds_left", None, 2**62))
        writer.write(frame(0, 2, "seconds_left", None, -5))
        expected = frame(4, "ready", "") + frame(1, 1, DEADLINE_S_MAX) + frame(1, 2, 0.0)
        assert await reader.readexactly(len(expected)) == expected
        writer.close()

    serve(scenario)


# -- misbehaving servers ------ -------------------------------------------------------------------


def dial(
    answer: bytes, scenario: Callable[[RpcPool, Address], Awaitable[None]], bounds: RpcLimits
) -> None:
    """Run a scenario against a server that sends `answer` and never reads."""

    class Mute(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            # Pause after reading has started.
            asyncio.get_running_loop().call_soon(transport.pause_reading)
            transport.write(answer)

    async def main() -> None:
        listener = await asyncio.get_running_loop().create_server(Mute, "127.0.0.1", 0)
        pool = new_rpc_pool(limits=bounds)
        try:
            async with asyncio.timeout(60):
                await scenario(pool, listener.sockets[0].getsockname()[:2])
        finally:
            await pool.close()
            await close_listener(listener)
            listener.abort_clients()
            await listener.wait_closed()

    asyncio.run(main())


def test_server_that_never_reads_uses_bounded_memory_and_is_dropped() -> None:
    async def scenario(pool: RpcPool, to: Address) -> None:
        waiting = asyncio.create_task(pool.call(to, raw("echo", 1), timeout_s=15))
        await until(lambda: pool.counters["dialled"])
        refused = 0
        while not waiting.done():
            pool.notify(to, raw("tell", b"x" * 100_000))
            try:
                await pool.call(to, raw("echo", b"x" * 100_000), timeout_s=0.001)
            except RpcRefusedError:
                refused += 1
            except RpcTimeoutError, RpcClosedError:
                continue
            finally:
                await asyncio.sleep(0)
        assert refused > 0
        assert pool.counters["dropped.notes"] > 0
        assert pool.counters["dropped.stalled"] == 1
        with pytest.raises(RpcClosedError):
            await waiting

    bounds = RpcLimits(unsent_bytes_max=1_000_000, paused_bytes=100_000, stall_s=0.3)
    dial(frame(4, "ready", ""), scenario, bounds)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"", "cannot reach"),
        (b"HTTP/1.1 400 Bad Request\r\n", "closed the connection before accepting it"),
        (frame(4, "refused", "not you\n\x1b[2J"), r'refused the connection: "not you\?\?\[2J"$'),
        (frame(4, "leaving", ""), "closed the connection before accepting it"),
    ],
)
def test_call_is_refused_if_the_server_never_sends_ready(answer: bytes, text: str) -> None:
    async def scenario(pool: RpcPool, to: Address) -> None:
        with pytest.raises(RpcRefusedError, match=text):
            await pool.call(to, raw("echo", 1), timeout_s=5 if answer else 0.3)

    dial(answer, scenario, RpcLimits())


def test_hanging_up_is_a_warning_only_if_it_repeats(caplog) -> None:
    async def scenario(pool: RpcPool, to: Address) -> None:
        for is_repeated in (False, True):
            with pytest.raises(RpcRefusedError):
                await pool.call(to, raw("echo", 1), timeout_s=5)
            assert ("no connection to" in caplog.text) is is_repeated

    dial(frame(4, "leaving", ""), scenario, RpcLimits())


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.binary(max_size=20)
    | st.sampled_from(["echo", "break", "hello", "ready", "refused", "leaving", "nothing"])
    | st.floats(),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=3), inner,
                                                                max_size=3),
    max_leaves=12,
)  # fmt: skip


@pytest.mark.parametrize("dialled", [True, False])
@given(
    pieces=st.lists(
        st.binary(max_size=60)
        | st.builds(lambda parts: frame(*parts), st.lists(ANYTHING, max_size=6))
        | st.builds(
            lambda kind, parts: frame(kind, *parts),
            st.integers(0, 5),
            st.lists(ANYTHING, min_size=1, max_size=5),
        ),
        max_size=8,
    ),
    cut=st.integers(1, 50),
)
@example(pieces=[b"\x00\x00\x00\x03\x81\x90\x01"], cut=1)
@example(pieces=[frame(4, "leaving", ""), frame(4, "refused", "no")], cut=7)
def test_arbitrary_input_raises_no_exception(dialled: bool, pieces: list[bytes], cut: int) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        problems: list[object] = []
        loop.set_exception_handler(lambda _, context: problems.append(context))
        counters: Counter[str] = Counter()
        connection = Connection(METHODS, is_dialer=dialled, counters=counters)
        transport = Recorder()
        connection.connection_made(transport)
        data = b"".join(pieces)
        for at in range(0, len(data), cut):
            if transport.closed:
                break
            connection.data_received(data[at : at + cut])
        for _ in range(3):
            await asyncio.sleep(0)
        assert connection.held_bytes <= len(data)
        connection.connection_lost(None)
        await asyncio.sleep(0)
        assert not problems

    asyncio.run(main())


async def test_received_large_response_is_delivered_after_disconnect() -> None:
    connection = Connection()
    connection.connection_made(Recorder())
    connection.data_received(frame(4, "ready", ""))
    calls = [asyncio.create_task(connection.call("m", None, timeout_s=5)) for _ in range(2)]
    await asyncio.sleep(0)
    rows = [["key", number] for number in range(100_000)]
    connection.data_received(frame(1, 1, rows))
    connection.connection_lost(None)
    assert await calls[0] == rows
    with pytest.raises(RpcClosedError):
        await calls[1]


@pytest.mark.parametrize(
    ("sent", "taken"),
    [(5, 5.0), (0.5, 0.5), (-1, 0.0), (1e300, 60.0), (2**64 - 1, 60.0), (inf, 60.0), (nan, 0.0)],
)
def test_untrusted_duration_is_clamped(sent: float, taken: float) -> None:
    assert seconds_untrusted(sent, max_s=60.0) == taken


@needs_ipv6
async def test_ipv4_caller_on_a_dual_stack_socket_has_an_ipv4_address() -> None:
    server = new_rpc_server(METHODS)
    _, port = await server.start("::", 0)
    pool = new_rpc_pool()
    assert await pool.call(("127.0.0.1", port), raw("echo", 1), timeout_s=5) == 1
    assert server.callers().plain_hosts == ("127.0.0.1",)
    await pool.close()
    await server.close()
