"""Checks after every step of every agent that no reader sees a harmful part of a transfer.

Scenarios use a distinct body for each write of a key, and call `note_writes` after each operation.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from svcmesh.catalog.records import Body, CheckRecord, NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import CatalogEffect, NodeRestarted, OwnNode, RecordChanged
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import RowId

SEVERITY = {"passing": 0, "warning": 1, "critical": 2}

Instance = tuple[str, int]
"""A service ID and its `create_index`, which differs for each registration."""
Health = frozenset[tuple[str, int]]
"""The ID and severity of each check of an instance or its node."""


class TransferChecker:
    """Fails if an instance looks healthier than it ever was, or an undeleted record vanishes."""

    def __init__(self, cluster: Cluster) -> None:
        self._healths: dict[tuple[NodeId, Instance], set[Health]] = defaultdict(set)
        self._undeleted: dict[NodeId, dict[RowId, list[Body]]] = defaultdict(dict)
        """The bodies that each existing record has had since it was created."""
        self._outranking: dict[NodeId, int] = {}
        """For a node that lost its epoch, the highest epoch of its earlier runs."""
        self._agents = cluster.agents
        cluster.step_watchers.append(self._check)

    def note_writes(self, writer: Agent) -> None:
        highest = max(run.epoch for run in self._agents if run.node_id == writer.node_id)
        if writer.epoch < highest:
            self._outranking[writer.node_id] = highest
        for instance, health in _healths(writer.own):
            self._healths[writer.node_id, instance].add(health)
        before = self._undeleted[writer.node_id]
        self._undeleted[writer.node_id] = {
            row: [*before.get(row, ()), body] for row, body in writer.own.items()
        }

    def _may_be_earlier_run(
        self, reader: Agent, node: NodeId, effects: Sequence[CatalogEffect]
    ) -> bool:
        """Return whether the reader has switched to a run that outranks a later one."""
        return NodeRestarted(node) in effects and any(
            version.origin.epoch <= self._outranking.get(node, 0)
            for version in reader.replica.versions.of_nodes([node])
        )

    def _check(self, reader: Agent, effects: Sequence[CatalogEffect]) -> None:
        changed: set[NodeId] = set()
        for effect in effects:
            match effect:
                case RecordChanged(OwnNode(node), kind, id, old, new) if node != reader.node_id:
                    changed.add(node)
                    if new is None and node in reader.shown.names:
                        undeleted = self._undeleted[node].get((kind, id), ())
                        is_excused = self._may_be_earlier_run(reader, node, effects)
                        assert old not in undeleted or is_excused, (
                            f"{old} vanished on {reader.name}"
                        )
                case _:
                    pass
        for node in changed:
            for instance, health in _healths(reader.shown.records[OwnNode(node)]):
                shown = dict(health)
                assert any(
                    all(shown.get(check, -1) >= severity for check, severity in real)
                    for real in self._healths[node, instance]
                ), f"{reader.name} shows {instance} with the checks {shown}"


def _healths(rows: Mapping[RowId, Body]) -> Iterator[tuple[Instance, Health]]:
    checks = [body for body in rows.values() if isinstance(body, CheckRecord)]
    for body in rows.values():
        if isinstance(body, ServiceRecord):
            own = (check for check in checks if check.service_id in ("", body.id))
            health = frozenset((check.id, SEVERITY[check.status]) for check in own)
            yield (body.id, body.create_index), health
