"""A cluster whose checks have long outputs."""

from svcmesh.catalog.records import CheckRecord, HealthStatus
from svcmesh.catalog.replica.changes import RecordChanged
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import check

PASSING, CRITICAL = HealthStatus.PASSING, HealthStatus.CRITICAL
PAGE = "é" + "x" * 1998
"""An error page of 2,000 bytes."""
SHORTENED = f"{PAGE[:255]} ... (shortened from 2000 bytes)"
TREE = ReplicaConfig(broadcast_peers_max=1)


def start(config, size=3):
    # A constant latency keeps packets in order, so that a reader sees every write.
    cluster = Cluster(1, config=config, link=Link(latency_s_min=0.001, latency_s_max=0.001))
    cluster.start_many(size, check("c", PASSING))
    converge(cluster, limit_s=10.0)
    cluster.run(15.0)
    return cluster


def results_seen(cluster, viewer):
    """Return a list that collects each (status, output) that `viewer` sees; None for a deletion."""
    seen = []

    def watch(agent, effect):
        if agent is viewer and isinstance(effect, RecordChanged):
            seen.append(effect.new and (effect.new.status, effect.new.output))

    cluster.watchers.append(watch)
    return seen


def outputs(agent):
    return [body.output for body in agent.shown.rows().values() if isinstance(body, CheckRecord)]
