"""Stories of servers that come and go."""

from collections.abc import Callable
from random import Random

from svcmesh.raft.config import RaftConfig
from svcmesh.store.state.cluster_version import LATEST
from tests.svcmesh.raft.world import Founder, GroupServer, World


def is_of(founder: Founder | None) -> Callable[[object], bool]:
    return lambda server: isinstance(server, GroupServer) and server.founder == founder


def grown(seed: int, *, version_max: int = LATEST) -> tuple[World, GroupServer]:
    """Return a three-server cluster and the server that bootstrapped it alone."""
    world = World(seed, {"a": 1, "": 2})
    first, *others = world.groups
    for server in others:
        server.pool, server.expects = "a", 0
    for server in world.groups:
        server.set_release(version_max)
    world.run_until(lambda: world.is_whole(world.groups), within_s=30.0)
    return world, first


def put(world: World, founder: Founder | None, key: str, value: int) -> None:
    """Write a key to the cluster identified by `founder` and wait for the acknowledgment."""
    done: list[object] = []

    def is_taken() -> bool:
        leaders = [server for server in world.leaders if is_of(founder)(server)]
        return any(leader.propose(("put", key, value), done.append) for leader in leaders)

    world.run_until(is_taken, within_s=10.0)
    world.run_until(lambda: done == [True], within_s=5.0)


def first_server_founds_again(seed: int) -> None:
    """Scenario: the first server loses its disk while partitioned and bootstraps again."""
    world, first = grown(seed)
    founder = first.founder
    put(world, founder, "k", 1)
    world.split({first.id})
    first.lose_disk()
    first.start()
    world.run_until(lambda: first.founder is not None, within_s=10.0)
    put(world, first.founder, "k", 2)
    put(world, founder, "k", 3)
    world.heal()
    world.run(10.0)
    put(world, founder, "k", 4)
    put(world, first.founder, "k", 5)
    world.run(1.0)
    assert [server.state["k"] for server in world.groups] == [5, 4, 4]


def voter_without_its_disk(seed: int) -> None:
    """Scenario: a write is on two disks, then one is lost while the other server is down."""
    world, first = grown(seed)
    world.run(1.0)
    leader = world.leader()
    lost, lagging = (server for server in world.groups if server is not leader)
    world.split({lagging.id})
    put(world, first.founder, "k", 1)
    leader.crash()
    lost.lose_disk()
    world.heal()
    lost.start()
    world.run(10.0)
    assert not world.leaders
    leader.start()
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)
    world.run(1.0)
    assert [server.state["k"] for server in world.groups] == [1, 1, 1]


def away_while_it_is_named(seed: int) -> None:
    """Scenario: a member is down while the others are ready to assign the cluster ID."""
    world, first = grown(seed, version_max=0)
    for server in world.groups:
        server.set_release(LATEST)
    away = Random(seed).choice(world.groups)
    away.crash()
    world.run(10.0)
    away.start()
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)
    put(world, first.founder, "k", 1)


def newcomer_stops_halfway(seed: int) -> None:
    """Scenario: a new server keeps crashing while replicating a log with a late cluster ID."""
    world = World(seed, {"a": 1, "": 1}, config=RaftConfig(append_entries_max=2), save_s_max=0.1)
    first, new = world.groups
    new.crash()
    first.set_release(0)
    world.run_until(lambda: bool(world.leaders), within_s=10.0)
    for value in range(30):
        put(world, first.founder, "k", value)
    first.set_release(LATEST)
    world.run_until(lambda: bool(first.machine.cluster_meta.version), within_s=10.0)
    new.pool, new.expects = "a", 0
    new.start()
    rng = Random(seed)
    for _ in range(8):
        world.run(rng.uniform(0.3, 1.0))
        new.set_release(LATEST)
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)
