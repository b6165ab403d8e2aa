"""Few agents of a large pool sync with a new peer, and the tree delivers its records."""

from random import Random

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.messages import Page, Relay, Summaries
from svcmesh.catalog.replica.sending import newcomers
from svcmesh.catalog.replica.sending.broadcast import pages_for_tree
from svcmesh.catalog.replica.sending.newcomers import Newcomers
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service

SIZE = 24
SERVICES = [service(f"web{n}", padding_bytes=300) for n in range(10)]


@pytest.fixture
def cluster(monkeypatch):
    """A pool that counts as large, and in which anti-entropy is too slow to hide a loss."""
    monkeypatch.setattr(newcomers, "GREETERS", 2)
    config = ReplicaConfig(broadcast_peers_max=4, repair_interval_s=3.0)
    cluster = Cluster(1, config=config, detection_s=0.05)
    cluster.start_many(SIZE)
    converge(cluster, limit_s=60.0)
    cluster.run(15.0)
    return cluster


def senders_of(cluster, kind, to=None):
    senders = set()

    def watch(agent, effect):
        if isinstance(effect, SendCatalog) and isinstance(effect.envelope.message, kind):
            senders.update([agent.name] if to in (None, effect.to) else [])

    cluster.watchers.append(watch)
    return senders


def test_new_host_hears_from_few_agents_and_its_services_reach_all(cluster):
    callers = senders_of(cluster, Summaries, to="new")
    cluster.start("new", *SERVICES)
    cluster.run(0.5)
    assert {len(agent.shown.services("new")) for agent in cluster.running} == {len(SERVICES)}
    assert len(callers) < SIZE / 3


def test_services_of_an_agent_that_restarts_unnoticed_reach_all(cluster):
    cluster.restart(cluster.agents[0], records=SERVICES)
    cluster.run(0.5)
    assert {len(agent.shown.services("n0")) for agent in cluster.running} == {len(SERVICES)}


def test_records_that_are_fetched_from_an_established_peer_are_not_broadcast(cluster):
    cluster.partition(cluster.agents[:1], cluster.agents[1:], is_noticed=False)
    cluster.put(cluster.agents[0], service("web"))
    cluster.run(4.0)
    cluster.heal()
    relayers = senders_of(cluster, Relay)
    converge(cluster, limit_s=60.0)
    assert not relayers


def test_fetched_page_is_split_into_adjacent_ranges_without_oversized_records():
    sizes = {3: 600, 5: 600, 6: 20_000, 8: 5000}
    entries = tuple(
        Entry(RecordKey("", "x", str(seq)), seq, bytes(size), None) for seq, size in sizes.items()
    )
    page = Page(False, Origin(NodeId("n"), 1), 4, 0, 2, 9, False, entries)
    parts = list(pages_for_tree(page, ReplicaConfig()))
    assert [(part.after, part.through, part.base) for part in parts] == [
        (2, 3, 4),
        (3, 5, 4),
        (6, 9, 4),
    ]
    assert [entry.seq for part in parts for entry in part.entries] == [3, 5, 8]


@pytest.mark.parametrize(("peers", "least", "most"), [(64, 64, 64), (65, 3, 16), (2000, 3, 16)])
def test_all_agents_of_a_small_pool_greet_a_newcomer_but_few_of_a_large_one(peers, least, most):
    subject = Newcomers(ReplicaConfig(broadcast_peers_max=64), rng=Random(1))
    assert least <= sum(subject.should_greet(peers) for _ in range(peers)) <= most


def test_only_a_newcomers_own_deltas_are_broadcast_and_only_shortly_after_each_arrival():
    subject, new = Newcomers(ReplicaConfig(), rng=Random(1)), NodeId("new")
    own, *fetched = (
        Page(False, Origin(NodeId(node), 1), 0, 0, 0, 1, is_full, ())
        for node, is_full in (("new", False), ("new", True), ("other", False))
    )
    for arrived_at in (100.0, 200.0):
        assert subject.pages_to_broadcast(new, [own], now=arrived_at) == []
        subject.note(new, now=arrived_at)
        now = arrived_at + newcomers.NEW_S
        assert subject.pages_to_broadcast(new, [own, *fetched], now=now) == [own]
