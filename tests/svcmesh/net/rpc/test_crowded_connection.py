"""Blocking queries and large listings share a connection with writes, in virtual time."""

import asyncio
import tracemalloc
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgpack
import pytest

from svcmesh.api.common.forwarded_messages import LeaderRequest, PackedRequest
from svcmesh.cluster.wan.messages import Forward
from svcmesh.net.http.limits import CONNECTIONS_MAX
from svcmesh.net.rpc import (
    Connection,
    Methods,
    Rpc,
    RpcError,
    RpcLimits,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.net.rpc.frames import PIECE_BYTES, pack_in_pieces
from svcmesh.net.rpc.parts import PART_BYTES
from svcmesh.store.forwarding.messages import ApplyWrites, RenewSession, RunQuery
from svcmesh.store.results import ConsistencyMode
from tests.support import virtual
from tests.support.builders import new_rpc_pool
from tests.svcmesh.net.rpc import virtual_network
from tests.svcmesh.net.rpc.helpers import MB, SERVER, now
from tests.svcmesh.net.rpc.virtual_network import Host, Network, Wire
from tests.svcmesh.net.rpc.wire import raw


class Listing(Rpc[Any], frozen=True):
    METHOD = "list"

    rows: int
    row_bytes: int
    wait_s: float = 0.0

    @property
    def is_read(self) -> bool:
        return True


def rows_of(count: int, row_bytes: int) -> list[list[object]]:
    value = bytes(row_bytes)
    return [[f"key/{number}", value] for number in range(count)]


async def list_rows(body: Any, _: float) -> object:
    await asyncio.sleep(body[2])
    return rows_of(*body[:2])


async def write(body: Any, _: float) -> bool:
    await asyncio.sleep(body or 0)
    return True


WRITE = raw("write")


def run(
    scenario: Callable[[RpcPool, Host], Awaitable[None]], bytes_per_s: float = MB, **limits: int
) -> None:
    async def main() -> None:
        with pytest.MonkeyPatch.context() as patch:
            bounds = RpcLimits(**limits)
            patch.setattr(virtual_network, "Connection", partial(Connection, limits=bounds))
            methods = Methods({"list": list_rows, "write": write})
            host = Network(patch).hosts[SERVER] = Host(methods, Wire(0.001, bytes_per_s))
            pool = new_rpc_pool(limits=bounds)
            await pool.call(SERVER, WRITE, timeout_s=1)
            await scenario(pool, host)
            assert pool.counters["dialled"] == 1
            await pool.close()

    virtual.run(main())


def start(pool: RpcPool, request: Rpc[Any], count: int, timeout_s: float = 600) -> list[Any]:
    calls = (pool.call(SERVER, request, timeout_s=timeout_s) for _ in range(count))
    return [*map(asyncio.create_task, calls)]


@pytest.mark.parametrize(("rows", "row_bytes"), [(2, 100_000), (300, 600)])
def test_writes_and_small_reads_overtake_listings_that_wait_for_room(rows, row_bytes) -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        watchers = start(pool, Listing(rows, row_bytes), 20)
        await asyncio.sleep(0.5)
        for request in (WRITE, Listing(1, 5000)):
            began_at = now()
            await pool.call(SERVER, request, timeout_s=10)
            assert now() - began_at < 0.2
        assert not watchers[-1].done()
        assert await asyncio.gather(*watchers) == [rows_of(rows, row_bytes)] * 20

    run(scenario, unsent_bytes_max=MB)


def test_listings_do_not_time_out_behind_others_that_each_arrive_quickly() -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        listings = start(pool, Listing(1, 2 * PART_BYTES), 40, timeout_s=0.5)
        assert len(await asyncio.gather(*listings)) == 40
        assert now() > 1

    run(scenario, 2 * MB)


def test_occasional_listings_do_not_extend_the_timeout_of_other_calls() -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        (slow,) = start(pool, raw("write", 60), 1, timeout_s=2)
        for _ in range(5):
            await pool.call(SERVER, Listing(1, 2 * PART_BYTES, 0.5), timeout_s=1)
        assert isinstance(slow.exception(), RpcTimeoutError)

    run(scenario, 2 * MB)


def test_listing_may_exceed_the_frame_limit_only_within_the_datacenter() -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        assert await pool.call(SERVER, Listing(9, 50_000), timeout_s=5) == rows_of(9, 50_000)
        with pytest.raises(RpcError, match="exceeds the RPC limit of 500000"):
            await pool.call(SERVER, Listing(11, 50_000), timeout_s=5)
        remote = new_rpc_pool()
        with pytest.raises(RpcError, match="exceeds the RPC limit of 100000"):
            await remote.call(SERVER, Listing(9, 50_000), timeout_s=5, datacenter="dc2")
        await remote.close()

    run(scenario, frame_bytes_max=100_000, response_bytes_max=500_000)


def test_client_of_1_4_gets_whole_frames_up_to_its_limit_even_on_a_slow_link(monkeypatch) -> None:
    monkeypatch.setattr(Connection, "accept_large_responses", lambda _: None)

    async def scenario(pool: RpcPool, _: Host) -> None:
        listings = start(pool, Listing(4, 100_000), 2)
        assert await asyncio.gather(*listings) == [rows_of(4, 100_000)] * 2
        assert now() > 2 * RpcLimits().stall_s
        with pytest.raises(RpcError, match="exceeds the RPC limit of 500000"):
            await pool.call(SERVER, Listing(6, 100_000), timeout_s=5)

    run(scenario, 10_000, frame_bytes_max=500_000)


def test_blocking_queries_leave_room_for_writes() -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        watchers = start(pool, Listing(0, 0, 60), 3)
        await asyncio.sleep(1)
        with pytest.raises(RpcRefusedError, match="too many pending RPC reads"):
            await pool.call(SERVER, Listing(0, 0, 60), timeout_s=600)
        written, refused = await asyncio.gather(*start(pool, WRITE, 2), return_exceptions=True)
        assert written is True
        assert isinstance(refused, RpcRefusedError)
        assert await asyncio.gather(*watchers) == [[]] * 3

    run(scenario, reads_max=3, calls_max=4)


def test_http_clients_cannot_reach_the_limits_of_calls() -> None:
    assert CONNECTIONS_MAX < RpcLimits().reads_max < RpcLimits().calls_max


@pytest.mark.parametrize("request_", [Listing(0, 0, 300), Listing(1, MB)])
def test_abandoned_reads_free_their_slots_on_the_server(request_: Listing) -> None:
    async def scenario(pool: RpcPool, host: Host) -> None:
        watchers = start(pool, request_, 4)
        await asyncio.sleep(0.1)
        for watcher in watchers:
            watcher.cancel()
        await asyncio.sleep(0.01)
        assert await asyncio.gather(*start(pool, raw("write", 5), 4)) == [True] * 4
        assert host.wire.sent_bytes < 1.1 * MB  # A response that has begun is completed.

    run(scenario, calls_max=4)


def test_abandoned_write_is_not_canceled() -> None:
    async def scenario(pool: RpcPool, _: Host) -> None:
        (abandoned,) = start(pool, raw("write", 1), 1)
        await asyncio.sleep(0.1)
        abandoned.cancel()
        await asyncio.sleep(2)
        assert pool.counters["late_answers"] == 1

    run(scenario)


def test_only_requests_without_an_effect_are_reads() -> None:
    def http(method: str) -> LeaderRequest:
        return LeaderRequest(PackedRequest(method, "/v1/acl/tokens", {}, b"", "n1", ""), 0)

    def remote(*, is_write: bool) -> Forward:
        return Forward("dc2", "http", None, b"id", is_write, 0)

    query = RunQuery("kv.get", ["key"], ConsistencyMode.DEFAULT, 1, 60, 0)
    writes = ApplyWrites([], 0), RenewSession("id", 0), http("PUT"), remote(is_write=True)
    assert all(request.is_read for request in (query, http("GET"), remote(is_write=False)))
    assert not any(request.is_read for request in writes)


@pytest.mark.parametrize(("rows", "row_bytes"), [(3, 70_000), (20, 70_000), (116, 700), (215, 9)])
def test_packing_in_pieces_copies_no_large_value(rows: int, row_bytes: int) -> None:
    listing = rows_of(rows, row_bytes)
    pieces = list(pack_in_pieces([1, 7, listing]))
    assert b"".join(pieces) == msgpack.packb([1, 7, listing])
    assert all(len(piece) <= PIECE_BYTES or piece is listing[0][1] for piece in pieces)


def test_pieces_stay_small_if_large_values_follow_small_ones():
    listing = rows_of(1000, 9) + rows_of(300, 2000) + rows_of(1001, 9)
    pieces = list(pack_in_pieces(listing))
    assert b"".join(pieces) == msgpack.packb(listing)
    assert max(map(len, pieces)) <= PIECE_BYTES


def test_large_values_need_no_more_memory_if_they_follow_small_ones():
    def peak_bytes(listing):
        tracemalloc.start()
        try:
            sum(map(len, pack_in_pieces(listing)))
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    large = rows_of(600, 20_000)
    assert peak_bytes(rows_of(960, 9) + large) < 2 * peak_bytes(large)


@pytest.mark.parametrize("rows", [1, 100])
def test_many_small_responses_fill_only_a_small_buffer(rows: int, monkeypatch) -> None:
    # Time slices are measured in real time, so a stall of this process would change the result.
    monkeypatch.setattr("svcmesh.lib.loop.time_slicing.perf_counter", lambda: 0.0)

    async def scenario(pool: RpcPool, host: Host) -> None:
        watchers = start(pool, Listing(rows, 20_000 // rows, 1), 30)
        await asyncio.sleep(1.01)
        assert host.sockets[0].send_state().unsent_bytes < 4 * PART_BYTES + 60_000
        assert await asyncio.gather(*watchers) == [rows_of(rows, 20_000 // rows)] * 30

    run(scenario)
