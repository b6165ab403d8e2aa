"""RPC calls over real sockets, including invalid input and policy changes."""

import asyncio
import gc
import socket
import struct
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from itertools import count

import msgpack
import pytest

from svcmesh.lib.loop.write_steps import must_finish, several_steps
from svcmesh.net.rpc import (
    IncomingTlsPolicy,
    Methods,
    OutgoingTlsPolicy,
    RpcClosedError,
    RpcError,
    RpcLimits,
    RpcPool,
    RpcRefusedError,
    RpcServer,
    RpcTimeoutError,
)
from svcmesh.net.rpc.connection import Connection
from svcmesh.net.rpc.pool import QUEUED_NOTIFICATIONS_MAX, RECONNECT_DELAY_S
from tests.support.builders import new_rpc_pool, new_rpc_server
from tests.support.garbage import track_new_objects
from tests.support.patience import until
from tests.svcmesh.net.rpc.wire import raw

Address = tuple[str, int]


class Callee:
    """The RPC methods that the tests call."""

    def __init__(self) -> None:
        self.notes: list[object] = []
        self.noted = asyncio.Event()
        self.seconds_left: list[float] = []
        self.hold = asyncio.Event()

    @property
    def methods(self) -> Methods:
        return Methods(
            {"echo": self.echo, "refuse": self.refuse, "wait": self.wait, "break": self.fail},
            {"tell": self.tell},
        )

    async def echo(self, body: object, seconds_left: float) -> object:
        self.seconds_left.append(seconds_left)
        return body

    async def refuse(self, body: object, _: float) -> object:
        raise RpcError("no-leader", f"nobody for {body}")

    async def wait(self, body: object, _: float) -> object:
        await self.hold.wait()
        return body

    async def fail(self, body: object, _: float) -> object:
        raise LookupError("a bug")

    def tell(self, body: object) -> None:
        self.notes.append(body)
        self.noted.set()


@asynccontextmanager
async def served(
    bounds: RpcLimits | None = None,
) -> AsyncIterator[tuple[Callee, RpcServer, Address]]:
    callee = Callee()
    server = new_rpc_server(callee.methods, limits=bounds)
    address = await server.start("127.0.0.1", 0)
    try:
        yield callee, server, address
    finally:
        await server.close()


Scenario = Callable[[Callee, RpcServer, RpcPool, Address], Coroutine[None, None, None]]


def run(scenario: Scenario, bounds: RpcLimits | None = None) -> None:
    async def main() -> None:
        async with asyncio.timeout(60), served(bounds) as (callee, server, address):
            pool = new_rpc_pool()
            try:
                await scenario(callee, server, pool, address)
            finally:
                await pool.close()

    asyncio.run(main())


def test_concurrent_calls_get_their_own_responses_and_pass_the_deadline() -> None:
    async def scenario(callee: Callee, _: RpcServer, pool: RpcPool, to: Address) -> None:
        loop = asyncio.get_running_loop()
        deadline_at = loop.time() + 50
        calls = [pool.call(to, raw("echo", [n, b"x" * n]), timeout_s=50) for n in range(500)]
        assert await asyncio.gather(*calls) == [[n, b"x" * n] for n in range(500)]
        # The request carries whole milliseconds.
        left_min = deadline_at - loop.time() - 0.001
        assert all(left_min <= left <= 50 for left in callee.seconds_left)

    run(scenario)


def test_method_errors_are_returned_with_their_code() -> None:
    async def scenario(_: Callee, __: RpcServer, pool: RpcPool, to: Address) -> None:
        for method, code in (("refuse", "no-leader"), ("nothing", "unknown-method")):
            with pytest.raises(RpcError) as raised:
                await pool.call(to, raw(method, "me"), timeout_s=5)
            assert raised.value.code == code

    run(scenario)


def test_failing_method_returns_internal_error_and_keeps_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(_: Callee, __: RpcServer, pool: RpcPool, to: Address) -> None:
        with pytest.raises(RpcError, match="internal error"):
            await pool.call(to, raw("break"), timeout_s=5)
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1

    run(scenario)
    assert "unexpected error in an RPC call handler" in caplog.text


def test_call_to_a_closed_port_raises_refused() -> None:
    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        await server.close()
        with pytest.raises(RpcRefusedError):
            await pool.call(to, raw("echo", 1), timeout_s=5)

    run(scenario)


def test_timeout_and_disconnect_raise_unknown_outcome_errors() -> None:
    async def scenario(callee: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        # A call that times out while it is still connecting is refused instead.
        await pool.connect(to)
        with pytest.raises(RpcTimeoutError):
            await pool.call(to, raw("wait", 1), timeout_s=0.05)
        waiting = asyncio.create_task(pool.call(to, raw("wait", 2), timeout_s=5))
        await pool.call(to, raw("echo", 1), timeout_s=5)
        await server.close()
        with pytest.raises(RpcClosedError):
            await waiting

    run(scenario)


def test_dropped_connection_fails_pending_calls_and_is_redialed() -> None:
    async def scenario(callee: Callee, _: RpcServer, pool: RpcPool, to: Address) -> None:
        waiting = asyncio.create_task(pool.call(to, raw("wait", 2), timeout_s=5))
        await pool.call(to, raw("echo", 1), timeout_s=5)
        pool.drop(to)
        with pytest.raises(RpcClosedError):
            await waiting
        assert await pool.call(to, raw("echo", 3), timeout_s=5) == 3

    run(scenario)


def test_notifications_are_queued_while_dialing_up_to_a_limit() -> None:
    async def scenario(callee: Callee, _: RpcServer, pool: RpcPool, to: Address) -> None:
        for number in range(QUEUED_NOTIFICATIONS_MAX + 3):
            pool.notify(to, raw("tell", number))
        await pool.call(to, raw("echo", 1), timeout_s=5)
        pool.notify(to, raw("tell", "later"))
        await pool.call(to, raw("echo", 1), timeout_s=5)
        assert callee.notes == [*range(QUEUED_NOTIFICATIONS_MAX), "later"]
        assert pool.counters["dropped.notes"] == 3

    run(scenario)


def test_closed_connection_leaves_no_reference_cycle() -> None:
    async def scenario(_: Callee, server: RpcServer, __: RpcPool, to: Address) -> None:
        with track_new_objects(Connection) as left:
            pool = new_rpc_pool()
            assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
            assert len(left()) == 2
            await pool.close()
            await until(lambda: not left())

    run(scenario)


def test_failed_call_leaves_no_reference_cycle() -> None:
    async def scenario(_: Callee, __: RpcServer, pool: RpcPool, to: Address) -> None:
        for _attempt in range(3):
            with suppress(RpcError):
                await pool.call(to, raw("refuse", 1), timeout_s=5)
        await pool.call(to, raw("echo", 1), timeout_s=5)
        assert left() == []

    with track_new_objects(RpcError) as left:
        run(scenario)


@pytest.mark.parametrize("turns", range(4))
def test_connection_accepted_during_shutdown_is_closed(
    turns: int, recwarn: pytest.WarningsRecorder
) -> None:
    gc.collect()
    recwarn.clear()

    async def scenario(_: Callee, server: RpcServer, __: RpcPool, to: Address) -> None:
        with socket.create_connection(to, timeout=60) as peer:
            for _turn in range(turns):
                await asyncio.sleep(0)
            await server.close()
            with suppress(ConnectionResetError):
                assert peer.recv(1) == b""

    run(scenario)
    gc.collect()
    assert not recwarn.list


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (struct.pack(">I", 2**31), "frame-too-large"),
        (struct.pack(">I", 3) + b"\xc1\xc1\xc1", "frame-unreadable"),
        (struct.pack(">I", 1) + msgpack.packb(7), "frame-unreadable"),
        (struct.pack(">I", 4) + msgpack.packb([9, 1, 2]), "frame-unreadable"),
    ],
)
def test_invalid_frame_closes_only_its_connection(data: bytes, reason: str) -> None:
    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        reader, writer = await asyncio.open_connection(*to)
        writer.write(data)
        # The server sends `ready` and then closes the connection.
        with suppress(ConnectionResetError):
            await reader.read()
        writer.close()
        assert server.counters[f"dropped.{reason}"] == 1
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1

    run(scenario)


def test_incomplete_frame_does_not_block_other_connections() -> None:
    async def scenario(_: Callee, __: RpcServer, pool: RpcPool, to: Address) -> None:
        _, writer = await asyncio.open_connection(*to)
        writer.write(struct.pack(">I", 1000) + b"half")
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        writer.close()

    run(scenario)


def test_peer_that_does_not_read_uses_bounded_memory() -> None:
    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        _, writer = await asyncio.open_connection(*to)
        body = b"x" * 100_000
        packed = msgpack.packb([0, 1, "echo", body, 1000])
        frame = struct.pack(">I", len(packed)) + packed
        while not server.counters["dropped.stalled"]:
            if writer.is_closing():
                # On a slow interface, the same short timeout can expire within a frame first.
                _, writer = await asyncio.open_connection(*to)
            if writer.transport.get_write_buffer_size() < 1_000_000:
                writer.write(frame)
            assert all(one.held_bytes < 1_000_000 for one in server.connections)
            await asyncio.sleep(0)
        assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        writer.transport.abort()

    run(scenario, RpcLimits(stall_s=0.1))


def test_calls_over_the_limit_are_rejected_and_the_others_complete() -> None:
    async def scenario(callee: Callee, _: RpcServer, pool: RpcPool, to: Address) -> None:
        waiting = [
            asyncio.create_task(pool.call(to, raw("wait", n), timeout_s=5)) for n in range(3)
        ]
        done, held = await asyncio.wait(waiting, return_when=asyncio.FIRST_EXCEPTION)
        (refused,) = done
        assert isinstance(error := refused.exception(), RpcError)
        assert error.code == "overloaded"
        callee.hold.set()
        assert sorted(await asyncio.gather(*held)) == [0, 1]

    run(scenario, RpcLimits(calls_max=2))


def test_reconfigured_server_completes_calls_on_old_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.net.rpc.connection.LEAVING_S", 0.3)

    async def scenario(callee: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        waiting = asyncio.create_task(pool.call(to, raw("wait", 2), timeout_s=5))
        await pool.call(to, raw("echo", 1), timeout_s=5)
        server.reconfigure(IncomingTlsPolicy(server_names=("server.dc1.consul",)))
        while pool.counters["dialled"] < 2:
            assert await pool.call(to, raw("echo", 1), timeout_s=5) == 1
        await asyncio.sleep(0.4)
        assert len(server.connections) == 2, "the old one is still needed"
        callee.hold.set()
        assert await waiting == 2
        while len(server.connections) > 1:
            await pool.call(to, raw("echo", 1), timeout_s=5)

    run(scenario)


def test_old_connection_is_closed_if_the_peer_ignores_leaving(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.net.rpc.connection.LEAVING_S", 0.3)

    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        reader, writer = await asyncio.open_connection(*to)
        hello = msgpack.packb([4, "hello", ""])
        writer.write(struct.pack(">I", len(hello)) + hello)
        await reader.readexactly(4)
        server.reconfigure(IncomingTlsPolicy(server_names=("server.dc1.consul",)))
        await reader.read()
        writer.close()

    run(scenario)


def test_connection_dialed_under_an_old_policy_is_not_used() -> None:
    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        calling = asyncio.create_task(pool.call(to, raw("echo", 1), timeout_s=5))
        while not pool.counters["dialled"]:  # noqa: ASYNC110 -- there is no event to wait for
            await asyncio.sleep(0)
        pool.reconfigure(OutgoingTlsPolicy(datacenter="dc2"))
        assert await calling == 1
        assert pool.counters["dialled"] == 2

    run(scenario)


@pytest.mark.parametrize("changes", ["server", "pool", "both"])
def test_call_succeeds_whenever_the_policy_changes(changes: str) -> None:
    async def scenario(_: Callee, server: RpcServer, __: RpcPool, to: Address) -> None:
        for turns in range(30):
            pool = new_rpc_pool()
            calling = asyncio.create_task(pool.call(to, raw("echo", turns), timeout_s=5))
            for _turn in range(turns):
                await asyncio.sleep(0)
            if changes != "pool":
                server.reconfigure(IncomingTlsPolicy(server_names=(f"server.dc{turns}.consul",)))
            if changes != "server":
                pool.reconfigure(OutgoingTlsPolicy(datacenter=f"dc{turns}"))
            assert await calling == turns
            await pool.close()

    run(scenario)


def test_redial_is_delayed_if_the_server_closes_every_connection() -> None:
    async def scenario(_: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        async def change_rules() -> None:
            for number in count():
                server.reconfigure(IncomingTlsPolicy(server_names=(f"server.dc{number}.consul",)))
                await asyncio.sleep(0)

        changing = asyncio.create_task(change_rules())
        with pytest.raises(RpcRefusedError):
            await pool.call(to, raw("echo", 1), timeout_s=10 * RECONNECT_DELAY_S)
        changing.cancel()
        assert 1 < pool.counters["dialled"] <= 11

    run(scenario)


def test_notifications_survive_repeated_policy_changes() -> None:
    async def scenario(callee: Callee, server: RpcServer, pool: RpcPool, to: Address) -> None:
        for number in range(20):
            pool.notify(to, raw("tell", number))
            if number % 2:
                server.reconfigure(IncomingTlsPolicy(server_names=(f"server.dc{number}.consul",)))
            else:
                pool.reconfigure(OutgoingTlsPolicy(expires_utc=number))
            assert await pool.call(to, raw("echo", number), timeout_s=5) == number
        assert callee.notes == [*range(20)]

    run(scenario)


def test_each_call_times_out_at_its_own_deadline() -> None:
    async def scenario(_: Callee, __: RpcServer, pool: RpcPool, to: Address) -> None:
        loop = asyncio.get_running_loop()

        async def times_out(timeout_s: float) -> float:
            began_at = loop.time()
            with pytest.raises(RpcTimeoutError):
                await pool.call(to, raw("wait", 1), timeout_s=timeout_s)
            return loop.time() - began_at

        await pool.call(to, raw("echo", 1), timeout_s=60)
        timeouts_s = (5.0, 0.2, 0.05, 0.3, 0.05)
        waiting = [asyncio.create_task(times_out(timeout_s)) for timeout_s in timeouts_s]
        done, pending = await asyncio.wait(waiting, timeout=2.5)
        assert pending == {waiting[0]}
        assert all(
            task.result() >= timeout_s
            for task, timeout_s in zip(waiting, timeouts_s, strict=True)
            if task in done
        )
        waiting[0].cancel()
        await asyncio.wait(pending)

    run(scenario)


async def test_abandoned_write_finishes_and_does_not_count_as_a_connection() -> None:
    begun, resumed, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def write(*_: object) -> None:
        with several_steps():
            must_finish()
            begun.set()
            await resumed.wait()
            ended.set()

    policy = IncomingTlsPolicy(per_address_max=1)
    server = new_rpc_server(Methods({"write": write}), policy=policy)
    first, second, third = (new_rpc_pool() for _ in range(3))
    to = await server.start("127.0.0.1", 0)
    writing = asyncio.create_task(first.call(to, raw("write"), timeout_s=60))
    await begun.wait()
    await first.close()
    await asyncio.gather(writing, return_exceptions=True)
    await until(lambda: not server.connections)
    await second.connect(to)
    resumed.set()
    await until(ended.is_set)
    with pytest.raises(RpcRefusedError):
        await third.connect(to)
    for one in second, third, server:
        await one.close()
