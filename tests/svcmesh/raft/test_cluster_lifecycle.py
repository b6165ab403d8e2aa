"""Raft clusters stay separate and intact through bootstrap, merges, disk and quorum loss."""

from collections.abc import Callable
from functools import partial
from random import Random

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.store.state.cluster_version import LATEST
from tests.support.builders import new_selected_cluster
from tests.svcmesh.raft.checkers import check_linearizable
from tests.svcmesh.raft.lifecycles import (
    away_while_it_is_named,
    first_server_founds_again,
    grown,
    is_of,
    newcomer_stops_halfway,
    put,
    voter_without_its_disk,
)
from tests.svcmesh.raft.world import GroupServer, World

SEEDS_QUICK = range(6)
SEEDS = range(25)
STORM_S = 15.0
CALM_S = 10.0


class Havoc:
    """Injects random faults into a simulation, and repairs them at the end.

    A disk is lost only while all other servers in its cluster are caught up, because Raft does not
    promise to survive the loss of more than a minority of disks.
    """

    def __init__(self, world: World, seed: int) -> None:
        self._world, self._rng = world, Random(seed)

    def act(self) -> None:
        world, rng = self._world, self._rng
        victim = rng.choice(world.groups)
        match rng.randrange(10):
            case 0 | 1:
                if victim.is_running:
                    victim.crash()
            case 2 | 3:
                for server in world.groups:
                    if not server.is_running:
                        server.start()
            case 4:
                side = rng.sample(world.groups, rng.randint(1, len(world.groups) // 2))
                world.split({server.id for server in side})
            case 5:
                world.heal()
            case 6:
                victim.is_paused = victim.is_running
                world.clock.post(rng.uniform(0.1, 2.0), lambda: _resume(victim))
            case 7 | 8:
                self._lose_a_disk(victim)
            case _:
                world.meet()

    def heal(self) -> None:
        """Restart and resume all servers, and make the network reliable."""
        self._world.heal()
        self._world.loss = self._world.duplication = 0.0
        for server in self._world.groups:
            server.is_paused = False
            if not server.is_running:
                server.start()

    def _lose_a_disk(self, victim: GroupServer) -> None:
        world = self._world
        others = world.founded_by(victim.founder) if victim.founder else []
        is_calm = not world.cut and all(s.is_running and not s.is_paused for s in world.groups)
        if is_calm and len(others) > 2 and world.is_whole(others):
            victim.lose_disk()
            victim.start()


def _resume(server: GroupServer) -> None:
    server.is_paused = False


def storm(seed: int) -> None:
    """Run two clusters whose gossip pools may merge, first with faults and then without."""
    rng = Random(seed)
    world = World(
        seed,
        {"a": 3, "b": rng.choice((1, 3))},
        loss=rng.choice((0.0, 0.02, 0.1)),
        duplication=rng.choice((0.0, 0.1)),
        latency_s=rng.choice(((0.001, 0.01), (0.001, 0.1))),
        save_s_max=rng.choice((0.001, 0.02)),
        clock_drift=0.1,
    )
    for pool in "ab":
        world.run_until(lambda pool=pool: world.is_whole(world.of_pool(pool)), within_s=60.0)
    founders = {server.founder for server in world.groups}
    for number, founder in enumerate(sorted(filter(None, founders))):
        for client in range(2):
            world.start_client(10 * number + client, prefix=founder, asks=is_of(founder))
    world.start_client(99, prefix="far", asks=remote_agent_filter(world))
    havoc = Havoc(world, seed)
    ends_at = world.clock.now + STORM_S
    while world.clock.now < ends_at:
        world.run(rng.uniform(0.1, 1.5))
        havoc.act()
    havoc.heal()
    world.run(CALM_S)
    done_before = done_by_founder(world)
    world.run(2.0)
    check_linearizable(world.history)
    now = [server.founder for server in world.groups]
    # While two clusters are present, neither adds a server that has lost its disk.
    assert {founder for founder in now if founder} == founders, f"{founders} have become {now}"
    for founder in founders:
        assert founder is not None
        # A rejection that arrives late resets a follower's match index for one round trip.
        world.run_until(partial(world.is_whole, world.founded_by(founder)), within_s=1.0)
    assert all(done > done_before[founder] for founder, done in done_by_founder(world).items()), (
        "no progress after faults were repaired"
    )


def remote_agent_filter(world: World) -> Callable[[object], bool]:
    """Return the server filter of a remote agent that sees both clusters as one datacenter.

    The agent must read from the cluster that it wrote to, whichever cluster is down.
    """
    followed, tags = new_selected_cluster(), dict[str, StoreTag]()

    def asks(server: object) -> bool:
        alive = [one for one in world.groups if one.is_running and not one.is_paused]
        tags.update(
            {one.id: StoreTag(LATEST, one.machine.cluster_meta.cluster_id) for one in alive}
        )
        chosen = followed.choose(tags, [one.id for one in alive])
        return isinstance(server, GroupServer) and server.id in chosen

    return asks


def done_by_founder(world: World) -> dict[str, int]:
    done: dict[str, int] = {}
    for operation in world.history:
        founder = operation.key.rpartition("k")[0]
        done[founder] = done.get(founder, 0) + (operation.returned_at is not None)
    return done


@pytest.mark.parametrize("seed", SEEDS_QUICK)
def test_clusters_stay_separate_and_complete_under_faults(seed: int) -> None:
    storm(seed)


@pytest.mark.slow
@pytest.mark.parametrize("start", range(0, len(SEEDS), 25))
def test_clusters_stay_separate_and_complete_for_many_seeds(start: int) -> None:
    for seed in SEEDS[start : start + 25]:
        try:
            storm(1000 + seed)
        except AssertionError as error:
            raise AssertionError(f"seed {1000 + seed}: {error}") from error


@pytest.mark.parametrize("seed", range(4))
def test_rebootstrapped_server_is_ignored_by_its_former_cluster(seed: int) -> None:
    first_server_founds_again(seed)


@pytest.mark.parametrize("seed", range(4))
def test_voter_that_lost_its_disk_does_not_vote_until_caught_up(seed: int) -> None:
    voter_without_its_disk(seed)


def disk_is_copied(seed: int) -> None:
    """Scenario: while clients write, a server starts from a copy of another server's disk.

    A third server crashes before the duplicates detect each other.
    """
    world, first = grown(seed)
    assert first.founder is not None
    for client in range(3):
        world.start_client(client, asks=is_of(first.founder))
    world.run(2.0)
    rng = Random(seed)
    copied, crashes, _ = rng.sample(world.groups, 3)
    world.copy_disk(copied)
    world.run(rng.uniform(0.0, 1.0))
    crashes.crash()
    world.run(3.0)
    assert not world.copies
    crashes.start()
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)
    check_linearizable(world.history)


@pytest.mark.parametrize("seed", range(8))
def test_server_with_copied_disk_yields_without_data_loss(seed: int) -> None:
    disk_is_copied(seed)


def upgraded(seed: int) -> World:
    """Return a cluster that predates cluster IDs, after a rolling upgrade under load."""
    world, first = grown(seed, version_max=0)
    assert first.founder is not None
    for client in range(3):
        world.start_client(client, asks=is_of(first.founder))
    rng = Random(seed)
    for server in rng.sample(world.groups, 3):
        world.run(rng.uniform(0.0, 3.0))
        assert not any(s.machine.cluster_meta.cluster_id for s in world.running)
        server.set_release(LATEST)
    world.run_until(
        lambda: all(s.machine.cluster_meta.version for s in world.groups), within_s=20.0
    )
    return world


@pytest.mark.parametrize("seed", range(4))
def test_cluster_gets_its_id_once_the_last_server_is_upgraded(seed: int) -> None:
    world = upgraded(seed)
    assert len({server.machine.cluster_meta for server in world.groups}) == 1
    world.run(2.0)
    check_linearizable(world.history)


@pytest.mark.parametrize("seed", range(4))
def test_member_that_is_down_during_id_assignment_rejoins(seed: int) -> None:
    away_while_it_is_named(seed)


@pytest.mark.parametrize("seed", range(4))
def test_new_server_learns_cluster_id_despite_crashes(seed: int) -> None:
    newcomer_stops_halfway(seed)


def test_server_with_state_that_predates_cluster_id_is_excluded() -> None:
    world, first = grown(1, version_max=0)
    gone = next(server for server in world.groups if server not in world.leaders)
    gone.crash()
    gone.has_left = True
    others = [server for server in world.groups if server is not gone]
    for server in others:
        server.set_release(LATEST)
    world.run_until(lambda: world.is_whole(others), within_s=60.0)
    put(world, first.founder, "k", 1)
    gone.version_max = LATEST
    gone.start()
    world.run(10.0)
    assert world.is_whole(others)
    assert "k" not in gone.state
    # Follow the advice in the error message.
    gone.lose_disk()
    gone.start()
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)


def test_recovered_cluster_excludes_returning_old_servers() -> None:
    world, first = grown(2)
    put(world, first.founder, "k", 1)
    world.run(1.0)
    survivor, *lost = world.groups
    for server in lost:
        server.crash()
    world.run(5.0)
    assert not world.leaders
    survivor.recover_alone()
    world.run_until(lambda: bool(world.leaders), within_s=10.0)
    put(world, survivor.founder, "k2", 2)
    for server in lost:
        server.start()
    world.run(10.0)
    assert survivor.state == {"k": 1, "k2": 2}
    assert [server.state for server in lost] == [{"k": 1}] * 2
    for server in lost:
        server.lose_disk()
        server.start()
    world.run_until(lambda: world.is_whole(world.groups), within_s=20.0)
    assert all(server.state == survivor.state for server in world.groups)


@pytest.mark.parametrize("seed", range(6))
def test_new_server_joins_the_recovered_cluster_although_the_old_one_has_a_leader(
    seed: int,
) -> None:
    world = World(seed, {"a": 3, "": 1})
    (survivor, *lost), (new,) = world.of_pool("a"), world.of_pool("")
    new.crash()
    world.run_until(lambda: world.is_whole([survivor, *lost]), within_s=20.0)
    world.run(2.0)
    for server in lost:
        server.crash()
    world.run(5.0)
    survivor.recover_alone()
    for server in lost:
        server.start()
    world.run_until(lambda: len(world.leaders) == 2, within_s=20.0)
    put(world, survivor.founder, "k", 1)
    world.run(5.0)
    new.pool = "a"
    new.start()
    world.run_until(lambda: new.state == {"k": 1}, within_s=30.0)
    assert new.founder == survivor.founder


def test_new_servers_bootstrap_promptly_after_old_cluster_is_lost() -> None:
    world = World(3, {"a": 3, "": 3})
    old, new = world.of_pool("a"), world.of_pool("")
    for server in new:
        server.crash()
    world.run_until(lambda: world.is_whole(old), within_s=20.0)
    for server in old:
        server.crash()
    for server in new:
        server.pool = "a"
        for other in old:
            server.hear_of(other)
        server.start()
    world.run_until(lambda: world.is_whole(new), within_s=20.0)
