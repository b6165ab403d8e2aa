"""Single faults during the cutover pause. `test_simulation.py` combines them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.store.state.cutover_component import CONSUL_PHASES, PAUSED_PHASES, CutoverPhase
from tests.support.virtual import run
from tests.svcmesh.store.cutover.world import Leader, World

OLD = {"there": CONSUL_PHASES, "back": {CutoverPhase.SVCMESH}}
"""The phases in which the old store is authoritative, by direction."""


@asynccontextmanager
async def holding(way: str) -> AsyncIterator[tuple[World, asyncio.Future[bool]]]:
    """Yield a simulation that has just started pausing requests, and the running attempt.

    On exit, check that writes resume and that no acknowledged write was lost.
    """
    world = World(1, consul_servers=3)
    world.start()
    try:
        await asyncio.sleep(1.0)
        attempt: Callable[[Leader], Awaitable[bool]] = Leader.move
        if way == "back":
            assert await world.leaders[0].move()
            await asyncio.sleep(3.0)
            attempt = Leader.mark_rolled_back
        moving = asyncio.ensure_future(attempt(world.leaders[0]))
        while True:
            await asyncio.sleep(0.001)
            if world.group.word().phase in PAUSED_PHASES:
                break
        yield world, moving
        await asyncio.sleep(20.0)
        done = len(world.acknowledged)
        await asyncio.sleep(3.0)
        assert len(world.acknowledged) > done + 30, "writes did not resume"
        assert not world.lost()
    finally:
        await world.end()


@pytest.mark.parametrize("way", ["there", "back"])
def test_new_leader_aborts_attempt_of_previous_leader(way: str) -> None:
    async def test() -> None:
        async with holding(way) as (world, moving):
            world.group.leader = None
            await asyncio.sleep(1.0)
            world.group.leader = 1
            assert not await moving
            await asyncio.sleep(2.0)
            assert world.group.word().phase in OLD[way]

    run(test())


@pytest.mark.parametrize("way", ["there", "back"])
def test_requests_are_rejected_until_quorum_is_restored(way: str) -> None:
    async def test() -> None:
        async with holding(way) as (world, moving):
            world.group.leader = None
            await asyncio.sleep(10.0)
            agent = world.agents["g0"]
            assert agent.active_store is not None
            assert agent.active_store.current in (ActiveStore.UNKNOWN, ActiveStore.CUT_OFF)
            with pytest.raises(SvcmeshError, match="nobody can say"):
                await agent.write("refused", b"x")
            assert not await moving
            world.group.leader = 2

    run(test())


@pytest.mark.parametrize("way", ["there", "back"])
def test_partitioned_agent_aborts_attempt_and_does_not_write(way: str) -> None:
    async def test() -> None:
        async with holding(way) as (world, moving):
            agent = world.agents["g0"]
            agent.is_cut_off = True
            await asyncio.sleep(0.2)
            await agent.crash()
            agent.start()
            assert not await moving
            assert world.group.word().phase in OLD[way]
            agent.is_cut_off = False

    run(test())


@pytest.mark.parametrize("way", ["there", "back"])
def test_agent_restarted_while_paused_stays_paused_without_a_leader(way: str) -> None:
    async def test() -> None:
        async with holding(way) as (world, moving):
            agent = world.agents["g0"]
            await asyncio.sleep(0.3)
            assert agent.disk.phase in PAUSED_PHASES
            await agent.crash()
            await moving
            agent.is_cut_off = True
            agent.start()
            await asyncio.sleep(10.0)
            with pytest.raises(SvcmeshError, match="nobody can say"):
                await agent.write("refused", b"x")
            agent.is_cut_off = False

    run(test())


@pytest.mark.parametrize("way", ["there", "back"])
def test_old_store_stays_authoritative_if_final_read_fails(
    way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def gone(_: object) -> None:
        raise SvcmeshError("the leader changed")

    async def test() -> None:
        async with holding(way) as (world, moving):
            owner = "Leader" if way == "there" else "_Back"
            monkeypatch.setattr(f"tests.svcmesh.store.cutover.world.{owner}.read_last", gone)
            assert not await moving
            assert world.group.word().phase in OLD[way]

    run(test())


def test_operator_can_force_rollback_when_svcmesh_servers_are_lost() -> None:
    async def test() -> None:
        async with holding("there") as (world, moving):
            await asyncio.sleep(0.5)
            world.group.leader = None
            assert not await moving
            await asyncio.sleep(10.0)
            agents = [
                one.active_store for one in world.agents.values() if one.active_store is not None
            ]
            assert agents[0].force()
            await asyncio.sleep(3.0)
            assert {one.current for one in agents} == {ActiveStore.CONSUL}
            before = len(world.acknowledged)
            await asyncio.sleep(3.0)
            assert len(world.acknowledged) > before
            world.group.leader = 1
            await asyncio.sleep(3.0)
            assert world.group.word().phase is CutoverPhase.CONSUL

    run(test())
