"""Builds catalog views from records. An agent's node has its name as its ID."""

import json

from svcmesh.catalog.records import (
    NODE_MAINTENANCE,
    PROXY_KIND,
    SERVICE_MAINTENANCE_PREFIX,
    CheckRecord,
    Kind,
    MeshServiceRecord,
    NodeRecord,
)
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView

A = OwnNode("a")


def put(record, owner=A) -> RecordChanged:
    key = body_key(record, node="")
    return RecordChanged(owner, Kind(key.kind), key.id, None, record)


def delete(record, owner=A, **tombstone) -> RecordChanged:
    added = put(record, owner)
    return RecordChanged(owner, added.kind, added.id, record, None, **tombstone)


def node(name, address="10.0.0.1", **fields) -> NodeRecord:
    return NodeRecord(name, address, "dc1", **fields)


def check(status, service_id="", check_id="c", **fields) -> CheckRecord:
    return CheckRecord(check_id, "check", status, service_id=service_id, **fields)


def maintenance(service_id="") -> CheckRecord:
    check_id = SERVICE_MAINTENANCE_PREFIX + service_id if service_id else NODE_MAINTENANCE
    return check("critical", service_id, check_id)


def sidecar(service="web", **proxy) -> MeshServiceRecord:
    return MeshServiceRecord(
        "proxy", "proxy", kind=PROXY_KIND, stands_for=service, proxy=json.dumps(proxy)
    )


def view_with(**records_by_node) -> CatalogView:
    """Return the view of the agent `a`, with these live nodes and their services and checks."""
    view = CatalogView(local_node_id="a", datacenter="dc1", index_start=100)
    for name, records in records_by_node.items():
        changes = [put(record, OwnNode(name)) for record in (node(name), *records)]
        view.apply(NodeBound(name, name, is_alive=True), *changes)
    return view
