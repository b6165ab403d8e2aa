"""Computes the catalog changes for registering and deregistering external nodes.

An external node is one without an agent. Rules and error messages follow Consul, except that a node
with an agent can be written only by that agent.
"""

from msgspec.structs import replace

from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import limit_exceeded
from svcmesh.services.definitions.external import (
    Deregistration,
    Registration,
    RegistrationError,
    check_service_meta,
    failed_agent_error,
)
from svcmesh.services.external_draft import ItemKey, NodeDraft


def plan_registration(registration: Registration, view: CatalogView) -> list[Body]:
    """Return the catalog records to publish for a registration, in order.

    Raises:
        RegistrationError: The node has an agent, or a service or check is invalid.
    """
    name = registration.node
    require_external_node(name, view)
    node, bodies = NodeDraft(view.external_node(name)), list[Body]()
    if _writes_node(registration, view):
        try:
            bodies.append(completed_node(registration.node_record, node, view))
        except RegistrationError as error:
            raise RegistrationError(f"failed inserting node: {error}") from None
    if registration.service is not None:
        check_service_meta(registration.service, name)
        node.put((Kind.SERVICE, registration.service.id), registration.service)
        bodies.append(registration.service)
    bodies += [_with_service(check, node, name) for check in registration.checks]
    for body in bodies:
        if (problem := replication_problem(body)) is not None:
            raise limit_exceeded("record", RegistrationError(f"a record {problem}"))
    return bodies


def completed_node(record: NodeRecord, node: NodeDraft, view: CatalogView) -> NodeRecord:
    """Validate a new record for `node`, and return it with its datacenter and coordinate.

    If another external node has its ID, the caller must remove that node or reject the write.

    Raises:
        RegistrationError: An agent has the node ID.
    """
    if record.id and view.has_agent(record.id):
        raise RegistrationError(f'Node ID "{record.id}" is reserved by an agent')
    # Coordinates are updated separately, so preserve the existing one.
    coordinate = None if node.record is None else node.record.coordinate
    return replace(record, datacenter=view.datacenter, coordinate=coordinate)


def repeats_agent_node(registration: Registration, view: CatalogView) -> bool:
    """Return whether a registration gives only the present values of a node with an agent."""
    node, given = view.node(registration.node), registration.node_record
    if node is None or not node.is_own or registration.service or registration.checks:
        return False
    return (
        given.id in ("", node.id)
        and given.address in ("", node.body.address)
        and given.locality in (None, node.body.locality)
        and given.meta.items() <= node.body.meta.items()
        and given.tagged_addresses.items() <= node.body.tagged_addresses.items()
    )


def renamed_nodes(registration: Registration, view: CatalogView) -> list[str]:
    """Return the other names under which external nodes have the registration's node ID.

    The caller must remove those nodes. The list is empty if the node record is not written.
    """
    node_id, name = registration.node_record.id, registration.node.lower()
    if not node_id or not _writes_node(registration, view):
        return []
    return [other for other in view.external_nodes_with(node_id) if other != name]


def _writes_node(registration: Registration, view: CatalogView) -> bool:
    """Return whether to write the node record: False for `SkipNodeUpdate` on an existing node."""
    node = view.external_node(registration.node)
    return not registration.keeps_node or node is None or node.record is None


def plan_deregistration(deregistration: Deregistration, view: CatalogView) -> tuple[ItemKey, ...]:
    """Return the keys of the records to delete for a deregistration, in order.

    The requested record is included even if it is missing from this agent's copy of the catalog.

    Raises:
        RegistrationError: The node has an agent.
    """
    require_external_node(deregistration.node, view)
    key: ItemKey = (Kind.NODE, "")
    if deregistration.service_id:
        key = (Kind.SERVICE, deregistration.service_id)
    elif deregistration.check_id:
        key = (Kind.CHECK, deregistration.check_id)
    return NodeDraft(view.external_node(deregistration.node)).withdraw(key)


def _with_service(check: CheckRecord, node: NodeDraft, name: str) -> CheckRecord:
    """Validate a check against its node, and return it with its service's name and tags."""
    existing, _ = node.find((Kind.CHECK, check.id))
    if isinstance(existing, CheckRecord) and (owner := existing.service_id) != check.service_id:
        owner_label = f'service "{owner}"' if owner else "the node"
        raise RegistrationError(
            f'failed inserting check: CheckID "{check.id}" on node "{name}" is taken by a check of '
            f"{owner_label}"
        )
    if not check.service_id:
        return check
    service, _ = node.find((Kind.SERVICE, check.service_id))
    if not isinstance(service, ServiceRecord):
        raise RegistrationError(
            f'failed inserting check: Missing service registration on node "{name}"'
        )
    return replace(check, service_name=service.name, service_tags=service.tags)


def require_external_node(name: str, view: CatalogView) -> None:
    """Raise `RegistrationError` if the named node has an agent."""
    node = view.node(name)
    if node is not None and node.is_declared_failed:
        raise failed_agent_error(node.name)
    if node is not None and node.is_own:
        raise RegistrationError(
            f"Node name {name} is reserved by node {node.node_id} with name {node.name} "
            f"({node.body.address}): use the API of its agent"
        )
