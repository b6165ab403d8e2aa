"""Checks throughout a scenario that agents with equal fingerprints have equal records."""

from svcmesh.catalog.records import Body
from svcmesh.catalog.replica.changes import ExternalNode, Owner
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import RowId

INTERVAL_S = 0.25


class EqualityChecker:
    """Fails as soon as two agents have equal fingerprints but different records."""

    def __init__(self, cluster: Cluster) -> None:
        self.equal_pairs_seen = 0
        self._cluster = cluster
        self._tick()

    def check(self) -> None:
        first: dict[int, tuple[Agent, dict[Owner, dict[RowId, Body]]]] = {}
        for agent in self._cluster.running:
            content = _content(agent)
            fingerprint = agent.replica.fingerprint
            other, other_content = first.setdefault(fingerprint, (agent, content))
            self.equal_pairs_seen += other is not agent
            assert content == other_content, (
                f"{agent.name} and {other.name} agree on {fingerprint:016x}"
            )

    def _tick(self) -> None:
        self.check()
        self._cluster.clock.post(INTERVAL_S, self._tick)


def _content(agent: Agent) -> dict[Owner, dict[RowId, Body]]:
    """Return the records that the agent replicates, keyed by owner rather than by name."""
    bound = set(agent.shown.names)
    if agent.is_contested:
        bound.discard(agent.node_id)
    return {
        owner: rows
        for owner, rows in agent.shown.records.items()
        if rows and (isinstance(owner, ExternalNode) or owner.node_id in bound)
    }
