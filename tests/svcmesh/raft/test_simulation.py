"""Seeded Raft simulations with crashes, partitions, an unreliable network and clock drift."""

from copy import deepcopy

import pytest

from svcmesh.raft.config import RaftConfig
from svcmesh.raft.types import Membership, ServerId
from tests.svcmesh.raft.checkers import SafetyChecker, check_linearizable
from tests.svcmesh.raft.cluster import SimCluster
from tests.svcmesh.raft.storm import storm

SEEDS_QUICK = range(12)
SEEDS = range(50)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", SEEDS_QUICK)
def test_random_faults_preserve_safety(seed: int, size: int) -> None:
    storm(seed, size=size)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("start", range(0, len(SEEDS), 25))
def test_random_faults_preserve_safety_for_many_seeds(start: int, size: int) -> None:
    for seed in SEEDS[start : start + 25]:
        try:
            storm(1000 + seed, size=size)
        except AssertionError as error:
            raise AssertionError(f"seed {1000 + seed}, size {size}: {error}") from error


def test_leader_is_elected_and_known_to_all() -> None:
    cluster = SimCluster(1, 3, observer=SafetyChecker())
    took_s = cluster.run_until(lambda: len(cluster.leaders) == 1, within_s=5.0)
    assert took_s < 4 * cluster.config.election_timeout_s
    cluster.run(1.0)
    leader = cluster.leader()
    assert {server.machine.leader for server in cluster.running} == {leader.id}


def test_server_rejoining_from_minority_does_not_depose_leader() -> None:
    cluster = SimCluster(2, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(1.0)
    leader, term = cluster.leader().id, cluster.leader().machine.term
    alone = next(s for s in cluster.running if s.id != leader)
    cluster.split({alone.id})
    cluster.run(30.0)
    assert alone.machine.term == term
    cluster.heal()
    cluster.run(5.0)
    assert [(s.id, s.machine.term) for s in cluster.leaders] == [(leader, term)]


def test_leader_without_quorum_steps_down() -> None:
    cluster = SimCluster(3, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    old = cluster.leader()
    cluster.split({old.id})
    cluster.run_until(lambda: old not in cluster.leaders, within_s=3.0)
    cluster.run_until(lambda: bool(cluster.leaders), within_s=3.0)


@pytest.mark.parametrize("by_lease", [True, False])
def test_follower_reads_latest_write_without_waiting_for_heartbeat(
    by_lease: bool,
) -> None:
    cluster = SimCluster(9, 3, observer=SafetyChecker(), config=RaftConfig(heartbeat_s=0.25))
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(1.0)
    leader = cluster.leader()
    follower = next(s for s in cluster.running if s is not leader)
    for value in range(1, 20):
        acknowledged: list[object] = []
        leader.propose(("put", "k", value), acknowledged.append)
        cluster.run_until(lambda: bool(acknowledged), within_s=1.0)  # noqa: B023 -- at once
        seen: list[int] = []
        follower.read(lambda _: seen.append(follower.state["k"]), by_lease=by_lease)  # noqa: B023 -- at once
        took_s = cluster.run_until(lambda: bool(seen), within_s=1.0)  # noqa: B023 -- at once
        assert seen == [value]
        assert took_s < 0.15


def test_follower_read_fails_when_leader_is_lost() -> None:
    cluster = SimCluster(10, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(1.0)
    leader = cluster.leader()
    follower = next(s for s in cluster.running if s is not leader)
    leader.crash()
    answers: list[bool] = []
    follower.read(answers.append, by_lease=False)
    cluster.run(3.0)
    assert answers == [False]


def test_follower_read_survives_lost_messages() -> None:
    cluster = SimCluster(11, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(1.0)
    leader = cluster.leader()
    follower = next(s for s in cluster.running if s is not leader)
    answers: list[bool] = []
    cluster.cut = {(follower.id, leader.id)}
    follower.read(answers.append, by_lease=False)
    cluster.run(0.3)
    cluster.heal()
    cluster.run(0.5)
    assert answers == [True]


def test_lagging_server_catches_up_by_snapshot() -> None:
    cluster = SimCluster(4, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    behind = next(s for s in cluster.running if s not in cluster.leaders)
    behind.crash()
    cluster.start_client(0)
    cluster.run_until(
        lambda: cluster.leader().machine.log.first_index > behind.disk.snapshot.index + 100,
        within_s=60.0,
    )
    behind.start()
    cluster.run_until(
        lambda: behind.applied >= cluster.leader().machine.log.commit - 2, within_s=5.0
    )
    assert behind.disk.snapshot.index > 0


@pytest.mark.parametrize("is_writing", [False, True])
def test_server_with_rolled_back_disk_catches_up(is_writing: bool) -> None:
    """As after a VM restore, the leader's match index is ahead of the follower's log."""
    cluster = SimCluster(7, 3)
    cluster.run(2.0)
    leader = cluster.leader()
    victim = next(server for server in cluster.running if server is not leader)

    def write(value: int) -> None:
        assert leader.propose(("put", "k", value), lambda _: None)
        cluster.run(0.5)

    write(1)
    earlier = deepcopy(victim.disk)
    for value in range(2, 12):
        write(value)
    victim.crash()
    victim.disk = earlier
    victim.start()
    if is_writing:
        write(12)
    cluster.run(1.0)
    assert cluster.leader() is leader
    assert victim.state == leader.state == {"k": 12 if is_writing else 11}


def test_leadership_transfer_does_not_wait_for_election_timeout() -> None:
    cluster = SimCluster(5, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(1.0)
    old = cluster.leader()
    target = next(s for s in cluster.running if s is not old)
    old.transfer(target.id)
    took_s = cluster.run_until(lambda: cluster.leaders == [target], within_s=2.0)
    assert took_s < cluster.config.election_timeout_s / 2


def test_learner_is_promoted_and_leader_can_be_removed() -> None:
    cluster = SimCluster(6, 3, observer=SafetyChecker(), spares=1)
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.start_client(0)
    cluster.run(2.0)
    leader, new = cluster.leader(), ServerId("s3")
    voters = set(leader.machine.members.voters)
    cluster.servers[new].start()
    leader.change_members(Membership.of(voters, {new}))
    cluster.run_until(lambda: cluster.servers[new].applied >= leader.applied > 0, within_s=5.0)
    cluster.run(0.5)
    leader.change_members(Membership.of(voters | {new}))
    cluster.run(0.5)
    leader.change_members(Membership.of((voters | {new}) - {leader.id}))
    cluster.run_until(lambda: leader not in cluster.leaders and bool(cluster.leaders), within_s=5.0)
    assert leader.id not in cluster.leader().machine.members.voters
    check_linearizable(cluster.history)
