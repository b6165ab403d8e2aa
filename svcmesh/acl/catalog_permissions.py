"""The ACL permissions required for changes to services, and for catalog writes to external nodes.

Replacing or deleting a record also requires permission on the existing record, because catalog
names are case-insensitive and a write can reuse an existing ID.
"""

from collections.abc import Iterator
from itertools import chain

from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    Kind,
    MeshServiceRecord,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.view.rows import NodeRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.config.settings.acl import AclConfig
from svcmesh.services.definitions.external import Deregistration, Registration
from svcmesh.services.definitions.proxy import decode_proxy
from svcmesh.services.external_txn import Operation, node_name


def service_permissions(service: ServiceRecord) -> list[RequiredAccess]:
    """Return the permissions required to register, change or remove a service or its checks.

    That is `service:write` on every name under which lookups return the instance: its own, and for
    a proxy its destination.
    """
    names = [service.name]
    if isinstance(service, MeshServiceRecord) and service.stands_for:
        names.append(service.stands_for)
    if service.name.lower().startswith(CONNECT):
        # The catalog indexes the proxies of a service under such a name.
        names.append(service.name[len(CONNECT) :])
    return [RequiredAccess(Resource.SERVICE, AccessLevel.WRITE, name) for name in names]


def envoy_config_permissions(written: Body | None, acl: AclConfig) -> list[RequiredAccess]:
    """Return the permission that `acl.restrict_envoy_config` adds for writing a record, if any.

    Raw Envoy configuration can add listeners and read files, which goes beyond the service.
    """
    if not (acl.restrict_envoy_config and isinstance(written, MeshServiceRecord) and written.proxy):
        return []
    proxy = decode_proxy(written.proxy)
    names = chain(proxy.config, *(upstream.config for upstream in proxy.upstreams))
    is_raw = any(name.startswith("envoy_") and "_json" in name for name in map(str.lower, names))
    return [RequiredAccess(Resource.MESH, AccessLevel.WRITE)] if is_raw else []


def registration_permissions(
    registration: Registration, view: CatalogView
) -> Iterator[RequiredAccess]:
    """Yield the permissions that a catalog registration requires.

    As in Consul, `node:write` is not required for a node record that stays unchanged.
    """
    node = _node(registration.node, view)
    record = None if node is None else node.record
    wanted = replace(
        registration.node_record,
        datacenter=view.datacenter,
        coordinate=None if record is None else record.coordinate,
    )
    if record is None or not (registration.keeps_node or record == wanted):
        yield from _node_write(registration.node, node)
        for renamed_node in view.external_nodes_with(wanted.id) if wanted.id else ():
            if (existing := view.external_node(renamed_node)) is not None:
                yield RequiredAccess(Resource.NODE, AccessLevel.WRITE, _name_of(existing))
    service = registration.service
    if service is not None:
        yield from _service_write(service, service.id, node)
    for check in registration.checks:
        yield from _check_write(registration.node, check.id, check, node, service)


def deregistration_permissions(
    deregistration: Deregistration, authorizer: Authorizer, view: CatalogView
) -> list[RequiredAccess]:
    """Return the permissions that a catalog deregistration requires.

    As in Consul, `node:write` is enough to deregister any service or check on the node.
    """
    node = _node(deregistration.node, view)
    of_node = RequiredAccess(
        Resource.NODE, AccessLevel.WRITE, deregistration.node if node is None else node.name
    )
    if node is None or authorizer.allows(*of_node):
        return [of_node]
    if deregistration.service_id:
        return [*_service_write(None, deregistration.service_id, node)] or [of_node]
    if deregistration.check_id in node.checks:
        return [*_check_write(node.name, deregistration.check_id, None, node, None)]
    return [of_node]


def operation_permissions(operation: Operation, view: CatalogView) -> Iterator[RequiredAccess]:
    """Yield the permissions needed to write the node, service or check of a transaction step."""
    name = node_name(operation, view)
    node = _node(name, view)
    match operation.kind:
        case Kind.NODE:
            yield from _node_write(name, node)
        case Kind.SERVICE:
            record = operation.record
            service = record if isinstance(record, ServiceRecord) else None
            yield from _service_write(service, operation.id, node)
            if service is None and (node is None or operation.id not in node.services):
                yield from _node_write(name, node)
        case Kind.CHECK:
            check = operation.record if isinstance(operation.record, CheckRecord) else None
            yield from _check_write(name, operation.id, check, node, None)


def _node(name: str, view: CatalogView) -> NodeRow | None:
    return view.external_node(name) or view.node(name)


def _node_write(name: str, existing: NodeRow | None) -> Iterator[RequiredAccess]:
    for spelling in dict.fromkeys((name, name if existing is None else _name_of(existing) or name)):
        yield RequiredAccess(Resource.NODE, AccessLevel.WRITE, spelling)


def _name_of(node: NodeRow) -> str:
    record: NodeRecord | None = node.record
    return node.name or ("" if record is None else record.name)


def _service_write(
    service: ServiceRecord | None, service_id: str, node: NodeRow | None
) -> Iterator[RequiredAccess]:
    existing = None if node is None else node.services.get(service_id)
    for record in (service, None if existing is None else existing.record):
        if record is not None:
            yield from service_permissions(record)


def _check_write(
    node_name: str,
    check_id: str,
    check: CheckRecord | None,
    node: NodeRow | None,
    new_service: ServiceRecord | None,
) -> Iterator[RequiredAccess]:
    """Yield the permissions required to write a check: on its service, or else on its node.

    `new_service` is the service that is registered in the same request, if any.
    """
    existing = None if node is None else node.checks.get(check_id)
    for record in (check, None if existing is None else existing.record):
        if record is None:
            continue
        if not record.service_id:
            yield from _node_write(node_name, node)
        elif new_service is not None and new_service.id == record.service_id:
            yield from service_permissions(new_service)
        elif node is not None and (row := node.services.get(record.service_id)) is not None:
            yield from service_permissions(row.record)
        else:
            yield RequiredAccess(Resource.SERVICE, AccessLevel.WRITE, record.service_name)
    if check is None and existing is None:
        yield from _node_write(node_name, node)
