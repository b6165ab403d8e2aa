"""A pool sends no call to a local server that names an unrelated cluster."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from svcmesh.net.rpc import Methods, OutgoingTlsPolicy, RpcClosedError, RpcPool, RpcRefusedError
from svcmesh.net.rpc.cluster_check import ClusterCheck
from svcmesh.net.rpc.frames import LENGTH, pack_control
from tests.support.builders import new_rpc_server
from tests.svcmesh.net.rpc.wire import raw


@asynccontextmanager
async def server_of(cluster):
    """Yield a server of `cluster`, and a pool that accepts the cluster `own`, which is "a"."""
    world = SimpleNamespace(own="a", served=[])

    async def write(body, _):
        world.served.append(body)

    async def move(cluster, _):
        world.server.announce_cluster(cluster)

    def call(method, body=None, **options):
        return world.pool.call(world.address, raw(method, body), timeout_s=30, **options)

    methods = {"write": write, "probe": move, "block": lambda *_: asyncio.Event().wait()}
    check = ClusterCheck(lambda _, cluster: cluster != world.own, frozenset(["probe"]))
    world.pool = RpcPool(policy=OutgoingTlsPolicy(datacenter="DC1", cluster_check=check))
    world.server, world.call = new_rpc_server(Methods(methods)), call
    world.server.announce_cluster(cluster)
    world.address = await world.server.start("127.0.0.1", 0)
    try:
        yield world
    finally:
        await world.pool.close()
        await world.server.close()


@pytest.mark.parametrize(
    ("cluster", "datacenter"),
    [("a", ""), ("", ""), ("b", "dc2")],
    ids=["same cluster", "release that names no cluster", "other datacenter"],
)
def test_call_is_sent(cluster, datacenter):
    async def main():
        async with server_of(cluster) as world:
            await world.call("write", 1, datacenter=datacenter)
            world.pool.check_clusters()
            assert world.pool.is_connected(world.address, datacenter)
            await world.call("write", 2, datacenter=datacenter)
            assert world.served == [1, 2]

    asyncio.run(main())


def test_unrelated_server_gets_only_probes_until_it_returns_to_the_cluster():
    async def main():
        async with server_of("b") as world:
            with pytest.raises(RpcRefusedError, match="unrelated cluster"):
                await world.call("write", 1)
            world.pool.check_clusters()
            assert not world.pool.start_call(world.address, raw("write", 2), print, timeout_s=30)
            await world.call("probe", "a")
            await world.call("write", 3)
            assert (world.served, world.pool.counters["dialled"]) == ([3], 1)

    asyncio.run(main())


def test_response_is_discarded_if_the_server_founds_another_cluster_during_the_call():
    async def main():
        async with server_of("") as world:
            with pytest.raises(RpcClosedError):
                await world.call("probe", "b")

    asyncio.run(main())


def test_blocking_query_ends_when_the_agent_gets_another_cluster():
    async def main():
        async with server_of("a") as world:
            await world.call("write")
            query = asyncio.create_task(world.call("block"))
            await world.call("write")
            world.own = "b"
            world.pool.check_clusters()
            with pytest.raises(RpcClosedError):
                await query

    asyncio.run(main())


def test_cluster_is_named_without_a_round_trip_of_its_own():
    def frame(*message):
        return LENGTH.pack(len(packed := pack_control(*message))) + packed

    async def main():
        async with server_of("a") as world:
            reader, writer = await asyncio.open_connection(*world.address)
            writer.write(frame("hello"))
            assert await reader.read(1000) == frame("cluster", "a") + frame("ready")
            writer.close()

    asyncio.run(main())
