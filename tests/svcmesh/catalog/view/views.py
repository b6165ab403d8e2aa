"""Builds a catalog view from changes."""

from collections.abc import Iterable

from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, Owner, OwnNode, RecordChanged, ViewChange
from svcmesh.catalog.view.view import CatalogView

A = NodeId("aaaaaaaa-0000-0000-0000-000000000000")


def changed(owner: Owner, new: Body) -> RecordChanged:
    match new:
        case NodeRecord():
            return RecordChanged(owner, Kind.NODE, "", None, new)
        case ServiceRecord():
            return RecordChanged(owner, Kind.SERVICE, new.id, None, new)
        case CheckRecord():
            return RecordChanged(owner, Kind.CHECK, new.id, None, new)


def removed(owner: Owner, kind: Kind, record_id: str = "") -> RecordChanged:
    return RecordChanged(owner, kind, record_id, None, None)


def node(name: str, address: str = "10.0.0.1", **meta: str) -> NodeRecord:
    return NodeRecord(name=name, address=address, datacenter="dc1", meta=meta)


def view_of(changes: Iterable[ViewChange]) -> CatalogView:
    view = CatalogView(local_node_id=A, datacenter="dc1", index_start=100)
    for change in changes:
        view.apply(change)
    return view


def web_on_a(**fields: str) -> list[ViewChange]:
    return [
        changed(OwnNode(A), node("a")),
        changed(OwnNode(A), ServiceRecord(id="web-1", name="Web", **fields)),
        NodeBound(A, "a", is_alive=True),
    ]
