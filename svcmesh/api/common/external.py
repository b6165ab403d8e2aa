"""Catalog writes for external nodes, which have no agent."""

from collections.abc import Sequence

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Body, Kind


def publish(catalog: Catalog, node_name: str, bodies: Sequence[Body]) -> None:
    """Publish an external node's records in order. The caller checks that it is external.

    Raises:
        NameReservedError: Another node holds this agent's node name or ID.
    """
    catalog.check_identity()
    for body in bodies:
        catalog.put_external(node_name, body)


def amend(catalog: Catalog, node_name: str, body: Body) -> None:
    """Publish a record that must not replace a write that this agent has not received yet.

    Raises:
        NameReservedError: Another node holds this agent's node name or ID.
    """
    catalog.check_identity()
    catalog.amend_external(node_name, body)


def withdraw(catalog: Catalog, node_name: str, keys: Sequence[tuple[Kind, str]]) -> None:
    """Delete an external node's records by kind and ID. A NODE record has an empty ID.

    Raises:
        NameReservedError: Another node holds this agent's node name or ID.
    """
    catalog.check_identity()
    for kind, record_id in keys:
        catalog.delete_external(node_name, kind, record_id)
