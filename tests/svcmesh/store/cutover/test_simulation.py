"""Seeded simulations of a store cutover and rollback under random faults.

Every acknowledged write must be in the authoritative store, no lock may have two holders, and no
request may block indefinitely.
"""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest

from svcmesh.store.state.cutover_component import CutoverPhase
from tests.support.sampling import sampled
from tests.support.virtual import run
from tests.svcmesh.store.cutover.world import Leader, World

WAIT_S_MAX = 25.0
"""The latency limit for a request, allowing for an attempt that stalls in its last step."""


async def _fail(world: World, rng: Random) -> None:
    """Inject or repair one random fault."""
    now = asyncio.get_running_loop().time()
    # Favor one agent, because several faults on the same agent are the hard case.
    agent = world.agents[rng.choice(("g0", "g0", "g0", "g1", "g2"))]
    match rng.randrange(7):
        case 0:
            await agent.crash()
        case 1:
            if agent.active_store is None:
                agent.start()
        case 2:
            agent.is_cut_off = True
        case 3:
            agent.is_cut_off = False
        case 4:
            world.group.leader = rng.choice((None, 0, 1, 2))
        case 5:
            world.consul.leaderless_until = now + rng.uniform(0.1, 4.0)
        case _:
            pass


def _heal(world: World) -> None:
    """Restart all agents, heal all partitions, and ensure that there is a leader."""
    if world.group.leader is None:
        world.group.leader = 0
    for agent in world.agents.values():
        agent.is_cut_off = False
        if agent.active_store is None:
            agent.start()


async def _attempts(
    world: World, rng: Random, attempt: Callable[[Leader], Awaitable[bool]], goal: CutoverPhase
) -> None:
    """Run several attempts amid faults, then require success once the faults are repaired."""
    moving: list[asyncio.Future[bool]] = []
    for _ in range(rng.randrange(4)):
        await asyncio.sleep(rng.uniform(0.0, 2.0))
        if world.group.leader is not None:
            moving.append(asyncio.ensure_future(attempt(world.leaders[world.group.leader])))
        for _ in range(rng.randrange(12)):
            await asyncio.sleep(rng.choice((0.01, 0.1, 0.5, 3.0)) * rng.random())
            await _fail(world, rng)
        if rng.random() < 0.5:
            await asyncio.gather(*moving)
    _heal(world)
    await asyncio.gather(*moving)
    await asyncio.sleep(5.0)
    assert not world.lost(), f"lost before the end: {sorted(world.lost())[:3]}"
    if world.group.word().phase is not goal:
        assert world.group.leader is not None
        assert await attempt(world.leaders[world.group.leader]), "the attempt failed"
    # Allow time for the hosts to stop or start their Consul servers.
    await asyncio.sleep(3.0)
    done = len(world.acknowledged)
    await asyncio.sleep(5.0)
    assert len(world.acknowledged) > done + 50, "no progress after faults were repaired"
    assert not world.lost(), f"lost: {sorted(world.lost())[:3]}"


async def storm(seed: int, *, consul_servers: int) -> World:
    """Simulate a cutover followed by a rollback."""
    rng = Random(seed)
    world = World(seed, consul_servers=consul_servers)
    world.start()
    try:
        await _attempts(world, rng, Leader.move, CutoverPhase.SVCMESH)
        await _attempts(world, rng, Leader.mark_rolled_back, CutoverPhase.ROLLED_BACK)
        assert world.slowest_s < WAIT_S_MAX
    finally:
        await world.end()
    return world


@pytest.mark.parametrize("consul_servers", [1, 3])
@pytest.mark.parametrize("seed", sampled(range(8), quick=1))
def test_cutover_and_rollback_under_faults_lose_no_writes(seed: int, consul_servers: int) -> None:
    run(storm(seed, consul_servers=consul_servers))
