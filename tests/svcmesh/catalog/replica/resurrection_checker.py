"""Checks that a replaced or deleted record never reappears.

Scenarios use a distinct body for each write of a key. If an agent reports a body that it had
already replaced or deleted, that is therefore a resurrection.
"""

from svcmesh.catalog.records import Body
from svcmesh.catalog.replica.changes import (
    CatalogEffect,
    NodeUnbound,
    Owner,
    OwnNode,
    RecordChanged,
)
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import RowId


class ResurrectionChecker:
    """Fails on the first effect that restores a superseded record."""

    def __init__(self, cluster: Cluster) -> None:
        self._superseded: dict[tuple[int, Owner], dict[RowId, list[Body]]] = {}
        cluster.watchers.append(self._watch)

    def _watch(self, agent: Agent, effect: CatalogEffect) -> None:
        match effect:
            case RecordChanged(owner, kind, id, old, new):
                if isinstance(owner, OwnNode) and owner.node_id not in agent.shown.names:
                    # The node is not a member, and may legitimately rejoin with its old records.
                    self._superseded.pop((agent.serial, owner), None)
                    return
                rows = self._superseded.setdefault((agent.serial, owner), {})
                over = rows.setdefault((kind, id), [])
                assert new is None or new not in over, (
                    f"{agent.name} ({agent.address}) brought back {new} of {owner}"
                )
                if old is not None:
                    over.append(old)
            case NodeUnbound(node_id):
                self._superseded.pop((agent.serial, OwnNode(node_id)), None)
            case _:
                pass
