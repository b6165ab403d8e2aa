"""Cross-datacenter requests over distant and thin links, in virtual time."""

import asyncio

import pytest

from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.net.rpc import Connection
from tests.svcmesh.cluster.wan.virtual_datacenters import Datacenters, address, now, run
from tests.svcmesh.net.rpc.virtual_network import Wire
from tests.svcmesh.net.rpc.wire import raw

MIB = 1024 * 1024
FOUR_MBIT = 500_000

from_both = pytest.mark.parametrize("agent", ["a", "client"])


@from_both
def test_first_requests_succeed_at_a_round_trip_time_of_700_ms(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        results = await asyncio.gather(world.read(agent, timeout_s=0.5), world.write(agent, 1))
        assert list(results) == [1, "done"]

    run(scenario, Wire(0.7))


@from_both
def test_gossip_estimate_extends_the_dial_timeout(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        world.distance_s = 1.0
        assert await world.read(agent) == 1

    run(scenario, Wire(1.5))


@from_both
def test_read_from_a_distant_server_is_not_hedged(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        world.distance_s = 1.0
        await asyncio.sleep(10)
        await world.read(agent)
        await asyncio.sleep(10)
        assert [world.agents[name].counters["served"] for name in "xy"] == [1, 0]

    run(scenario, Wire(1.8))


@from_both
def test_round_trip_time_is_reported(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        await asyncio.sleep(5)
        world.agents[agent].round_trip_s("dc2")
        await asyncio.sleep(1)
        assert world.agents[agent].round_trip_s("DC2") == pytest.approx(0.7, abs=0.01)
        assert world.agents[agent].round_trip_s("dc9") == 0

    run(scenario, Wire(0.7))


@pytest.mark.slow
@from_both
def test_largest_response_is_sent_once_and_does_not_delay_others(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        await asyncio.sleep(5)
        large = asyncio.create_task(world.read(agent, 15 * MIB))
        while not large.done():
            began_at = now()
            await world.read(agent, 50_000)
            assert now() - began_at < 2
            await asyncio.sleep(1)
        assert await large == 15 * MIB
        assert world.wan.sent_bytes < 17 * MIB

    run(scenario, Wire(0.7, FOUR_MBIT))


@from_both
def test_requests_wait_behind_frames_that_are_sent_whole(
    agent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Connection, "accept_parts", lambda _: None)

    async def scenario(world: Datacenters) -> None:
        large = asyncio.create_task(world.read(agent, 6 * MIB))
        await asyncio.sleep(1)
        assert await world.read(agent) == 1
        assert await large == 6 * MIB
        writes = [world.write(agent, bytes(3 * MIB)) for _ in range(2)]
        assert await asyncio.gather(*writes) == ["done", "done"]
        assert not any(one.counters["settled"] for one in world.agents.values())

    run(scenario, Wire(0.1, FOUR_MBIT))


@from_both
def test_large_write_does_not_take_other_requests_down(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        large = asyncio.create_task(world.write(agent, bytes(3 * MIB)))
        await asyncio.sleep(1)
        assert await world.read(agent) == 1
        assert now() < 3
        assert await large == "done"
        assert not any(one.counters["settled"] for one in world.agents.values())

    run(scenario, Wire(0.1, FOUR_MBIT / 4))


def test_large_responses_wait_for_the_link() -> None:
    async def scenario(world: Datacenters) -> None:
        reads = [world.read("a", 12 * MIB) for _ in range(3)]
        assert await asyncio.gather(*reads) == [12 * MIB] * 3

    run(scenario, Wire(0.1, 10 * FOUR_MBIT))


def test_server_that_stops_within_a_response_is_given_up() -> None:
    async def scenario(world: Datacenters) -> None:
        large = asyncio.create_task(world.read("a", 6 * MIB))
        await asyncio.sleep(5)
        world.cut_wan(1000)
        with pytest.raises(UnreachableError):
            await large
        assert now() < 5 + 10

    run(scenario, Wire(0.1, FOUR_MBIT))


@pytest.mark.parametrize(("agent", "hung", "limit_s"), [("a", "x", 1.2), ("client", "a", 2.0)])
def test_read_avoids_a_hung_server_quickly(agent: str, hung: str, limit_s: float) -> None:
    async def scenario(world: Datacenters) -> None:
        await world.read(agent)
        world.host(hung).is_hung = True
        began_at = now()
        await world.read(agent)
        assert 1 <= now() - began_at < limit_s

    run(scenario)


@pytest.mark.parametrize(("agent", "hung"), [("a", "x"), ("client", "a")])
def test_hung_server_is_noticed_during_a_long_blocking_query(agent: str, hung: str) -> None:
    async def scenario(world: Datacenters) -> None:
        world.methods["watch"] = lambda _, __: asyncio.sleep(500)
        query = world.agents[agent].call("dc2", raw("watch"), timeout_s=610, waits_s=600)
        world.tasks.spawn(query)
        await asyncio.sleep(100)
        world.host(hung).is_hung = True
        await asyncio.sleep(5.2)
        assert not world.pools[agent].is_connected(address(hung), "dc2" if hung == "x" else "")

    run(scenario)


def test_connection_with_a_backlog_of_small_responses_stays_open() -> None:
    async def scenario(world: Datacenters) -> None:
        async def read_late(size: int, _: float) -> bytes:
            await asyncio.sleep(size / 100)
            return bytes(size)

        async def answer_late(_: object, __: float) -> None:
            await asyncio.sleep(4)

        world.start("x", ping=answer_late)
        world.host("y").kill()
        world.methods["read"] = read_late
        sizes = range(100, 1000, 100)
        reads = [world.read("a", size, timeout_s=20) for size in sizes]
        assert await asyncio.gather(*reads) == list(sizes)
        assert world.agents["x"].counters["served"] == len(sizes)

    run(scenario)


def test_read_waits_three_seconds_for_a_server_to_return() -> None:
    async def scenario(world: Datacenters) -> None:
        for name in "xy":
            world.host(name).kill()
        with pytest.raises(UnreachableError, match="no server currently reachable"):
            await world.read("a", timeout_s=10)
        assert 2.9 < now() < 3.5

    run(scenario)


@from_both
def test_datacenter_is_not_called_unknown_before_the_wan_join(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        with pytest.raises(NoPathError):
            await world.agents[agent].call("dc9", raw("read", 1), timeout_s=3)
        world.knows_datacenters = False
        with pytest.raises(UnreachableError):
            await world.agents[agent].call("dc9", raw("read", 1), timeout_s=3)

    run(scenario)
