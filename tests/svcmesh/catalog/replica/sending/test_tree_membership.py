"""The broadcast tree follows the member list."""

import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import CatalogEffect, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster


@pytest.mark.parametrize("stop", [Cluster.crash, Cluster.leave])
def test_changes_are_not_relayed_to_a_member_that_failed_or_left(stop) -> None:
    cluster = Cluster(seed=1, config=ReplicaConfig(broadcast_peers_max=1))
    stopped, *others = cluster.start_many(4)
    cluster.run(5.0)
    stop(cluster, stopped)
    cluster.run(15.0)
    recipients: set[str] = set()

    def record_recipient(_: Agent, effect: CatalogEffect) -> None:
        if isinstance(effect, SendCatalog):
            recipients.add(effect.to)

    cluster.watchers.append(record_recipient)
    cluster.put(others[0], ServiceRecord(id="web", name="web", port=80))
    cluster.run(1.0)
    assert recipients == {agent.name for agent in others}
