"""When a replica becomes ready, and when it considers itself isolated."""

import pytest

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.simulate.network import Link
from tests.support.sampling import sampled
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster, scenario
from tests.svcmesh.catalog.replica.rows import service

CONFIG = ReplicaConfig()
MANY = [service(f"s{n}") for n in range(300)]


def ready_with(cluster: Cluster, agent: Agent, *, limit_s: float) -> int:
    """Run until the agent is ready, and return how many nodes it has at that point."""
    cluster.run_until(lambda: agent.is_ready, limit_s=limit_s)
    return len(agent.shown.names)


def test_agent_without_peers_is_immediately_ready_and_not_alone() -> None:
    cluster = Cluster(1)
    agent = cluster.start("n0")
    cluster.run(0.01)
    assert agent.is_ready
    cluster.run(60.0)
    assert (agent.is_ready, agent.is_isolated) == (True, False)


def test_agent_that_joins_only_itself_is_ready() -> None:
    cluster = Cluster(1)
    agent = cluster.start("n0", expects_peers=True)
    assert not agent.replica.is_ready
    agent.replica.expect_no_peers(now=cluster.clock.now)
    assert (agent.replica.is_ready, agent.replica.is_isolated) == (True, False)


def test_agent_whose_peers_rolled_back_to_consul_is_not_alone() -> None:
    cluster = Cluster(1)
    agent, other = cluster.start_many(2)
    cluster.run(2.0)
    cluster.leave(other)
    agent.replica.expect_no_peers(any_more=True, now=cluster.clock.now)
    cluster.run(60.0)
    assert (agent.is_ready, agent.is_isolated) == (True, False)


def test_new_agent_is_ready_once_it_has_its_peers_records() -> None:
    cluster = Cluster(1)
    cluster.start("n0", *MANY)
    cluster.run(3.0)
    joiner = cluster.start("n1")
    cluster.run_until(lambda: joiner.is_ready, limit_s=2.0)
    assert len(joiner.shown.services("n0")) == 300


def test_new_agent_is_not_ready_until_a_slow_sync_completes() -> None:
    config = ReplicaConfig(page_bytes=1024)
    cluster = Cluster(1, config=config, link=Link(latency_s_min=0.2, latency_s_max=0.2))
    cluster.start("old", *(service(str(n), padding_bytes=900) for n in range(100)))
    cluster.run(1.0)
    joiner = cluster.start("new")
    took_s = cluster.run_until(lambda: joiner.is_ready, limit_s=100.0)
    assert took_s > config.silent_s
    assert len(joiner.shown.services("old")) == 100


def test_new_agent_becomes_ready_despite_constant_changes() -> None:
    cluster = Cluster(1, link=Link(latency_s_min=0.02, latency_s_max=0.02))
    old = cluster.start("old", *MANY)
    cluster.run(1.0)
    joiner = cluster.start("new")
    for version in range(200):
        cluster.put(old, service("busy", version))
        cluster.run(0.01)
    assert joiner.is_ready
    assert len(joiner.shown.services("old")) == 301


def test_agent_that_reaches_no_peer_is_isolated_after_ten_seconds() -> None:
    cluster = Cluster(1)
    first, joiner = cluster.start("n0"), cluster.start("n1")
    cluster.partition([first], [joiner])
    cluster.run(9.5)
    assert (joiner.is_ready, joiner.is_isolated) == (False, False)
    cluster.run(1.0)
    assert (joiner.is_ready, joiner.is_isolated) == (True, True)


def test_isolated_agent_stays_ready() -> None:
    cluster = Cluster(1)
    agents = cluster.start_many(3)
    cluster.run(5.0)
    cluster.partition(agents[:1], agents[1:])
    cluster.run(15.0)
    assert [peer.is_isolated for peer in agents] == [True, False, False]
    assert all(peer.is_ready for peer in agents)
    cluster.heal()
    cluster.run(5.0)
    assert not agents[0].is_isolated


def test_isolated_agent_resyncs_after_reconnecting() -> None:
    cluster = Cluster(1, link=Link(latency_s_min=0.01, latency_s_max=0.01))
    lonely, *others = cluster.start_many(5, *MANY)
    cluster.partition([lonely], others)
    cluster.run(15.0)
    assert lonely.is_ready
    cluster.heal()
    cluster.run_until(lambda: not lonely.is_ready, limit_s=1.0)
    assert all(peer.is_ready for peer in others)
    assert ready_with(cluster, lonely, limit_s=3.0) == 5
    assert {len(lonely.shown.services(peer.name)) for peer in others} == {300}


def test_serving_agent_does_not_wait_for_newly_started_peers() -> None:
    cluster = Cluster(1)
    first = cluster.start("first", *MANY)
    cluster.run(20.0)
    for n in range(30):
        cluster.start(f"n{n}")
    unready_s = 0.0
    for _ in range(300):
        cluster.run(0.01)
        unready_s += 0.0 if first.is_ready else 0.01
    assert unready_s < 0.5


@pytest.mark.parametrize("seed", sampled(range(4), quick=1))
def test_agents_that_start_together_do_not_wait_for_each_other(seed: int) -> None:
    with scenario(seed):
        cluster = Cluster(seed)
        agents = [cluster.start(f"n{n}", *MANY[:20], expects_peers=True) for n in range(30)]
        cluster.run_until(lambda: all(peer.is_ready for peer in agents), limit_s=5.0)
        assert {len(peer.shown.names) for peer in agents} == {30}


def test_restarted_agents_wait_for_previously_known_peers() -> None:
    cluster = Cluster(1)
    names = [f"n{n}" for n in range(5)]
    agents = []
    for name in names:
        # Start them one at a time, as on a busy host.
        agents.append(cluster.start(name, *MANY[:5], expects_peers=True, known=names))
        cluster.run(2.0)
        assert not any(peer.is_ready for peer in agents[:-1]) or len(agents) == 5
    cluster.run_until(lambda: all(peer.is_ready for peer in agents), limit_s=2.0)
    assert {len(peer.shown.names) for peer in agents} == {5}


def test_missing_known_peer_delays_readiness_only_briefly() -> None:
    cluster = Cluster(1)
    agents = [
        cluster.start(name, expects_peers=True, known=["n0", "n1", "gone"]) for name in ("n0", "n1")
    ]
    assert cluster.run_until(lambda: all(peer.is_ready for peer in agents), limit_s=6.0) > 2.0


@pytest.mark.parametrize("seed", sampled(range(4), quick=2))
def test_new_agent_keeps_syncing_after_meeting_another_new_agent(seed: int) -> None:
    with scenario(seed):
        cluster = Cluster(seed)
        cluster.start_many(10, *MANY[:20])
        cluster.run(5.0)
        new = [cluster.start(f"new{n}") for n in range(10)]
        for agent in new:
            ready_with(cluster, agent, limit_s=3.0)
            assert all(len(agent.shown.services(f"n{n}")) == 20 for n in range(10))


def test_name_conflict_loser_is_not_ready_until_the_conflict_ends() -> None:
    cluster = Cluster(1)
    holder, other = cluster.start_many(2, *MANY[:5])
    cluster.run(2.0)
    clone = cluster.start(other.name)
    cluster.run(20.0)
    assert clone.is_contested
    assert (clone.is_ready, clone.is_isolated) == (False, False)
    assert holder.is_ready
    cluster.leave(other)
    assert ready_with(cluster, clone, limit_s=30.0) == 2
    assert len(clone.shown.services(holder.name)) == 5


@pytest.mark.parametrize("seed", sampled(range(6), quick=2))
def test_late_replies_from_an_earlier_round_do_not_complete_the_sync(seed: int) -> None:
    with scenario(seed):
        names = [f"n{n}" for n in range(4)]
        cluster = Cluster(seed, link=Link(latency_s_min=0.05, latency_s_max=0.6))
        agents = [
            cluster.start(name, *MANY[:5], expects_peers=True, known=names) for name in names[:3]
        ]
        cluster.run(2.5)
        assert not any(peer.is_ready for peer in agents)
