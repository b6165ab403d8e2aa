"""Record factories, and a naive model of the rows visible on an agent."""

from dataclasses import dataclass, field

from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    HealthStatus,
    Kind,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import (
    CatalogEffect,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    Owner,
    OwnNode,
    RecordChanged,
)

RowId = tuple[Kind, str]
Row = tuple[str, Kind, str]
"""Node name, kind and ID. The names of external nodes are prefixed with `external:`."""


@dataclass
class Shown:
    """The rows visible on one agent, reconstructed from its replica's effects alone."""

    records: dict[Owner, dict[RowId, Body]] = field(default_factory=dict)
    names: dict[NodeId, str] = field(default_factory=dict)
    alive: dict[NodeId, bool] = field(default_factory=dict)

    def apply(self, effect: CatalogEffect) -> None:
        match effect:
            case RecordChanged(owner, kind, id, old, new):
                rows = self.records.setdefault(owner, {})
                assert rows.get((kind, id)) == old, f"old of {effect} is {rows.get((kind, id))}"
                assert old != new, effect
                if new is None:
                    del rows[kind, id]
                else:
                    rows[kind, id] = new
            case NodeBound(node_id, name, is_alive):
                self.names[node_id] = name
                self.alive[node_id] = is_alive
            case NodeHealthChanged(node_id, is_alive):
                assert node_id in self.names, effect
                self.alive[node_id] = is_alive
            case NodeUnbound(node_id):
                del self.names[node_id]
                del self.alive[node_id]
            case _:
                pass

    def rows(self) -> dict[Row, Body]:
        """Return the rows of all bound nodes and external nodes."""
        visible: dict[Row, Body] = {}
        for owner, rows in self.records.items():
            match owner:
                case OwnNode(node_id):
                    name = self.names.get(node_id)
                case _:
                    name = f"external:{owner.name}"
            if name is not None:
                visible |= {(name, kind, id): body for (kind, id), body in rows.items()}
        return visible

    def services(self, name: str) -> dict[str, int]:
        """Return one node's service ports by service ID."""
        return {
            id: body.port
            for (node, _, id), body in self.rows().items()
            if node == name and isinstance(body, ServiceRecord)
        }


def node_record(name: str) -> NodeRecord:
    return NodeRecord(name=name, address="10.0.0.1", datacenter="dc1")


def service(id: str, version: int = 1, *, padding_bytes: int = 0) -> ServiceRecord:
    """Return a service record whose port is `version`."""
    meta = {"padding": "x" * padding_bytes} if padding_bytes else {}
    return ServiceRecord(id=id, name="web", tags=("v",), port=version, meta=meta)


def check(id: str, status: HealthStatus, output: str = "") -> CheckRecord:
    return CheckRecord(id=id, name=id, status=status, output=output)
