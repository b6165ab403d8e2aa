"""The limit on an agent's own records counts the records that exist."""

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.errors import CatalogFullError
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service


def test_agent_at_its_limit_can_update_a_record_but_not_restore_a_deleted_one() -> None:
    cluster = Cluster(seed=1, config=ReplicaConfig(records_per_origin_max=2))
    agent = cluster.start("n0", service("deleted"))
    cluster.delete(agent, Kind.SERVICE, "deleted")
    cluster.put(agent, service("web", 1))
    cluster.put(agent, service("web", 2))
    with pytest.raises(CatalogFullError):
        cluster.put(agent, service("deleted"))
    assert agent.shown.services("n0") == {"web": 2}
