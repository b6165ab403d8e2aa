"""A first sync that stalls is not taken for a complete one."""

from random import Random

import pytest

from svcmesh.catalog.replica.changes import CatalogEffect, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Pages, SyncPhase
from svcmesh.catalog.replica.repair.syncing import SyncState
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import service

MANY = [service(f"s{n}", padding_bytes=900) for n in range(40)]
SMALL_PAGES = ReplicaConfig(page_bytes=2048)


def established(latency_s: float = 0.02, *, seed: int = 1) -> tuple[Cluster, Agent]:
    link = Link(latency_s_min=latency_s, latency_s_max=latency_s)
    cluster = Cluster(seed, config=SMALL_PAGES, link=link)
    old = cluster.start("old", *MANY)
    cluster.run(1.0)
    return cluster, old


def start_unable_to_fetch(cluster: Cluster, old: Agent, name: str) -> Agent:
    """Start an agent that exchanges datagrams with `old`, but cannot receive its large replies."""
    old.replies_on_streams = False
    agent = cluster.start(name)
    agent.accepts_streams = False
    return agent


def run_until_synced(cluster: Cluster, agent: Agent, *, limit_s: float = 30.0) -> None:
    cluster.run_until(lambda: agent.is_ready and not agent.is_partial, limit_s=limit_s)
    assert len(agent.shown.services("old")) == len(MANY)


def run_until_midway(cluster: Cluster, agent: Agent) -> None:
    old = cluster.agents[0]
    cluster.run_until(lambda: len(agent.replica.records(old.node_id)) > 1, limit_s=5.0)
    assert not agent.is_ready


def test_agent_that_accepts_no_connections_fetches_the_records_on_its_own() -> None:
    cluster, _ = established()
    new = cluster.start("new")
    new.accepts_streams = False
    run_until_synced(cluster, new, limit_s=5.0)


@pytest.mark.parametrize("count", [1, 3])
def test_agents_whose_transfer_stalls_stay_unready_until_it_resumes(count: int) -> None:
    cluster, old = established()
    agents = [start_unable_to_fetch(cluster, old, f"new{n}") for n in range(count)]
    cluster.run(60.0)
    assert not any(agent.is_ready for agent in agents)
    agents[0].accepts_streams = True
    for agent in agents:
        run_until_synced(cluster, agent, limit_s=60.0)


@pytest.mark.parametrize("count", [1, 3])
def test_agents_stay_unready_while_an_alive_peer_does_not_reply(count: int) -> None:
    cluster, old = established()
    cluster.network.hold(old.address)
    cluster.network.set_mute(old.address, True)
    agents = [cluster.start(f"new{n}") for n in range(count)]
    cluster.run(60.0)
    assert not any(agent.is_ready for agent in agents)


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("seed", range(1, 11))
def test_catalog_is_partial_until_a_peer_that_failed_midway_returns(count: int, seed: int) -> None:
    cluster, old = established(seed=seed)
    agents = [cluster.start(f"new{n}") for n in range(count)]
    run_until_midway(cluster, agents[0])
    cluster.partition([old], agents)
    cluster.run(60.0)
    assert all(agent.is_ready and agent.is_partial for agent in agents)
    cluster.heal()
    run_until_synced(cluster, agents[0])


def test_catalog_is_partial_if_a_peer_fails_without_having_replied() -> None:
    cluster, old = established()
    cluster.network.set_mute(old.address, True)
    agents = [cluster.start(f"new{n}") for n in range(2)]
    cluster.run(7.0)
    cluster.crash(old)
    cluster.run(30.0)
    assert all(agent.is_ready and agent.is_partial for agent in agents)
    cluster.reap(old)
    cluster.run(1.0)
    assert not any(agent.is_partial for agent in agents)


def partial_after_a_crash() -> tuple[Cluster, Agent, Agent]:
    """Return a cluster, its crashed agent, and an agent that has half of that agent's records."""
    cluster, old = established()
    first = cluster.start("first")
    run_until_midway(cluster, first)
    cluster.crash(old)
    cluster.run(20.0)
    assert first.is_partial
    return cluster, old, first


@pytest.mark.parametrize("expects_peers", [False, True])
@pytest.mark.parametrize("count", [1, 3])
def test_agents_that_sync_with_a_partial_agent_are_partial_until_its_peer_is_removed(
    count: int, expects_peers: bool
) -> None:
    cluster, old, _ = partial_after_a_crash()
    for round_ in range(2):
        for number in range(count):
            cluster.start(f"new{round_}-{number}", expects_peers=expects_peers)
        cluster.run(20.0)
        assert all(agent.is_ready and agent.is_partial for agent in cluster.running)
    cluster.reap(old)
    cluster.run_until(lambda: not any(a.is_partial for a in cluster.running), limit_s=30.0)


@pytest.mark.parametrize("event", ["leave", "restart"])
def test_agents_do_not_wait_for_each_other_once_the_first_partial_agent_is_gone(event: str) -> None:
    cluster, old, first = partial_after_a_crash()
    for name in ("second", "third"):
        cluster.start(name)
        cluster.run(10.0)
    getattr(cluster, event)(first)
    cluster.reap(old)
    cluster.run_until(
        lambda: all(a.is_ready and not a.is_partial for a in cluster.running), limit_s=30.0
    )


def test_sync_continues_with_another_peer_if_one_fails_midway() -> None:
    cluster, old = established()
    run_until_synced(cluster, cluster.start("second"))
    new = cluster.start("new")
    run_until_midway(cluster, new)
    cluster.crash(old)
    run_until_synced(cluster, new)


@pytest.mark.parametrize("expects_peers", [False, True])
def test_agent_that_served_alone_is_unready_while_its_first_sync_stalls(
    expects_peers: bool,
) -> None:
    cluster, old = established()
    run_until_synced(cluster, other := cluster.start("other"))
    new = cluster.start("new", expects_peers=expects_peers)
    new.accepts_streams = old.replies_on_streams = other.replies_on_streams = False
    cluster.partition([old, other], [new])
    cluster.run(15.0)
    assert new.is_ready
    cluster.heal()
    cluster.run(2.0)
    start_unable_to_fetch(cluster, old, "newer")
    cluster.run(60.0)
    assert not new.is_ready


@pytest.mark.parametrize("known", [[], ["former"]])
def test_agent_that_reaches_no_peer_is_partial(known: list[str]) -> None:
    cluster = Cluster(1)
    agent = cluster.start("new", expects_peers=True, known=known)
    cluster.run(10.5)
    assert (agent.is_ready, agent.is_isolated, agent.is_partial) == (True, True, True)


def test_sync_with_slow_replies_completes_without_repeating_work() -> None:
    pages = []
    for latency_s in (0.02, 2.0):
        cluster, _ = established(latency_s)
        sent: list[CatalogEffect] = []
        cluster.watchers.append(lambda _, effect, sent=sent: sent.append(effect))
        run_until_synced(cluster, cluster.start("new"), limit_s=200.0)
        messages = [one.envelope.message for one in sent if isinstance(one, SendCatalog)]
        pages.append(sum(isinstance(message, Pages) for message in messages))
    assert pages[1] <= pages[0] + 4


def test_sync_completes_although_no_round_covers_all_differing_buckets() -> None:
    cluster = Cluster(1, config=ReplicaConfig(page_bytes=128))
    cluster.start("old", *MANY)
    failed = [cluster.start(f"failed{n}") for n in range(8)]
    cluster.run(20.0)
    for agent in failed:
        cluster.crash(agent)
    cluster.run(1.0)
    run_until_synced(cluster, cluster.start("new"))


def test_starting_agents_become_ready_although_two_cannot_reach_each_other() -> None:
    cluster = Cluster(1)
    agents = [cluster.start(f"n{n}", expects_peers=True) for n in range(3)]
    cluster.cut(agents[0], agents[1])
    cluster.run_until(lambda: all(a.is_ready and not a.is_partial for a in agents), limit_s=15.0)


def test_peer_whose_records_have_not_arrived_is_asked_before_the_sync_ends() -> None:
    sync = SyncState(
        ReplicaConfig(),
        peers=lambda: ["starting", "unheard"],
        epoch_of={"starting": 1}.get,
        expects_peers=True,
        known=(),
        servers=(),
        is_server=False,
        now=0.0,
    )
    sync.meet("starting", now=0.0)
    sync.note_agreement("starting", SyncPhase.STARTING, now=0.0)
    sync.handle_timer(now=60.0)
    assert not sync.is_ready
    assert "unheard" in {sync.next_peer(Random(seed), now=60.0) for seed in range(20)}


def test_partial_agent_does_not_wait_for_a_peer_that_became_partial_later() -> None:
    peers = ["old"]
    sync = SyncState(
        ReplicaConfig(),
        peers=lambda: peers,
        epoch_of=lambda _: 1,
        expects_peers=True,
        known=(),
        servers=(),
        is_server=False,
        now=0.0,
    )
    sync.meet("old", now=0.0)
    sync.note_asked("old")
    peers.clear()
    sync.handle_timer(now=60.0)
    peers.append("new")
    sync.meet("new", now=61.0)
    sync.note_agreement("new", SyncPhase.PARTIAL, now=62.0)
    phase_before = sync.phase
    sync.forget("old")
    assert (phase_before, sync.phase) == (SyncPhase.PARTIAL, SyncPhase.READY)
