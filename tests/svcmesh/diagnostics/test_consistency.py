"""Tests catalog consistency reports with simulated replicas."""

import pytest

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.consistency import CatalogConsistency
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import service


def consistency(cluster: Cluster, agent: Agent) -> CatalogConsistency:
    view = CatalogView(local_node_id=NodeId(agent.node_id), datacenter="dc1", index_start=0)
    return CatalogConsistency(
        agent.replica, view, Readiness(Sync.COMPLETE), clock=lambda: cluster.clock.now
    )


def test_agent_without_peers_is_consistent() -> None:
    cluster = Cluster(1)
    alone = consistency(cluster, cluster.start("n0"))
    cluster.run(3.0)
    report = alone.report()
    assert (report.agrees, report.peers, report.since_s, report.lag_s) == (True, (), 3.0, 0.0)


def test_peers_are_listed_by_name_with_how_long_they_have_agreed() -> None:
    cluster = Cluster(1)
    agent, *_ = cluster.start_many(3, service("web"))
    converge(cluster, limit_s=5.0)
    # Idle peers compare every few seconds, each time with a different peer.
    cluster.run(30.0)
    before = consistency(cluster, agent).report()
    cluster.run(30.0)
    report = consistency(cluster, agent).report()
    assert report.agrees
    assert [(peer.name, peer.agrees) for peer in report.peers] == [("n1", True), ("n2", True)]
    assert report.since_s == pytest.approx(before.since_s + 30.0)
    assert max(peer.compared_s for peer in report.peers) < 30.0
    assert report.fingerprint == agent.replica.fingerprint


def test_lagging_replica_reports_the_difference_until_repaired() -> None:
    cluster = Cluster(1)
    agent, other = cluster.start_many(2, service("web"))
    converge(cluster, limit_s=5.0)
    cluster.run(3.0)
    subject = consistency(cluster, agent)
    cluster.network.link = Link(loss=1.0)
    for version in range(2, 5):
        cluster.put(other, service("web", version))
        cluster.run(0.1)
    # The difference is known for one round trip, which must be longer than the polling interval.
    cluster.network.link = Link(latency_s_min=0.02, latency_s_max=0.02)
    cluster.run_until(lambda: bool(subject.report().peers[0].differences), limit_s=3.0)
    assert not subject.report().agrees
    (peer,) = subject.report().peers
    (difference,) = peer.differences
    assert difference.node == other.node_id
    assert difference.remote.sequence > difference.local.sequence
    assert difference.is_missing_locally
    assert subject.lag_s == difference.age_s
    assert subject.differing_peers() == [peer]
    cluster.run(3.0)
    assert subject.report().agrees
    assert subject.differing_peers() == []
