"""The result of a full transfer of external records is saved to disk."""

from svcmesh.catalog.records import Kind
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.journal_disk import FORGETFUL, Disk, externals
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service


def test_changes_learned_from_a_full_transfer_survive_a_restart_without_peers() -> None:
    cluster, disk = Cluster(seed=1, config=FORGETFUL), Disk()
    agent, peer = cluster.start("n0", saved={}), cluster.start("n1")
    cluster.put_external(peer, "db", service("kept", 1), service("changed", 1), service("gone", 1))
    converge(cluster, limit_s=10.0)
    disk.pull(agent)
    cluster.crash(agent)
    cluster.put_external(peer, "db", service("changed", 2), service("new", 2))
    cluster.delete_external(peer, "db", Kind.SERVICE, "gone")
    cluster.run(100.0)  # The tombstone is purged, so only a full transfer can repair the agent.
    agent = cluster.restart(agent, saved=disk.content())
    converge(cluster, limit_s=20.0)
    assert agent.replica.metrics["external_rebuilds"]
    disk.pull(agent)
    cluster.crash(peer)
    agent = cluster.restart(agent, saved=disk.content())
    assert externals(agent) == {"kept": 1, "changed": 2, "new": 2}
