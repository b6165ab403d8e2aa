"""ACL checks for transactions. One denied write fails the whole transaction.

As in Consul, entries that the token may not read are omitted from the results.
"""

from collections.abc import Callable, Sequence
from typing import Any

from svcmesh.acl import catalog_permissions
from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    Resource,
)
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.withheld_tokens import TokenWithheldError, replaces_token
from svcmesh.api.common.authorization import (
    authorizer_of,
    record_denial,
    record_hidden,
    result_filter_of,
)
from svcmesh.api.common.key_txn import GET_OR_EMPTY
from svcmesh.api.components import Call
from svcmesh.catalog.records import Kind
from svcmesh.catalog.view.view import CatalogView
from svcmesh.services.external_txn import READ, Operation, node_name
from svcmesh.store.state.operations import KvOperation


def authorize_operations(
    call: Call, operations: Sequence[KvOperation | Operation]
) -> tuple[list[int], list[int]]:
    """Return the positions of the allowed and of the denied operations.

    A read that ACLs hide appears in neither list.

    Raises:
        TokenWithheldError: All operations are hidden reads, and the caller's token was withheld.
    """
    if call.identity is None:
        return list(range(len(operations))), []
    acl_filter, view = result_filter_of(call), call.components.view
    allowed, denied = list[int](), list[int]()
    for number, operation in enumerate(operations):
        if (is_readable := _is_readable(acl_filter, operation, view)) is not None:
            if is_readable:
                allowed.append(number)
            elif not isinstance(operation, Operation):
                record_hidden(call, RequiredAccess(Resource.KEY, AccessLevel.READ, operation.key))
        elif (need := _missing(call, operation)) is None:
            allowed.append(number)
        else:
            record_denial(call, need)
            denied.append(number)
    authorizer = authorizer_of(call)
    are_hidden = (_is_hidden_tree(authorizer, operations[number]) for number in allowed)
    if replaces_token(authorizer) and operations and not denied and all(are_hidden):
        raise TokenWithheldError
    return allowed, denied


def _is_hidden_tree(authorizer: Authorizer, operation: KvOperation | Operation) -> bool:
    if isinstance(operation, Operation) or operation.verb != "get-tree":
        return False
    return not authorizer.allows_some(Resource.KEY, AccessLevel.READ, operation.key)


def result_test(call: Call) -> Callable[[Any], bool] | None:
    """Return a predicate that hides unreadable `get-tree` results, or None if none is needed."""
    is_readable = result_filter_of(call).named(Resource.KEY, lambda result: result[0][0])
    return is_readable and (lambda result: isinstance(result, dict) or is_readable(result))


def _missing(call: Call, operation: KvOperation | Operation) -> RequiredAccess | None:
    """Return the permission that a write or check operation lacks, or None if it is allowed."""
    authorizer, components = authorizer_of(call), call.components
    if isinstance(operation, Operation):
        needs = [
            *catalog_permissions.operation_permissions(operation, components.view),
            *catalog_permissions.envoy_config_permissions(operation.record, components.config.acl),
        ]
        return authorizer.first_missing(needs)
    need = operation.needs()
    return need and authorizer.missing(need)


def _is_readable(
    acl_filter: ResultFilter, operation: KvOperation | Operation, view: CatalogView
) -> bool | None:
    """Return whether a read operation's target is readable, or None if it is not a pure read."""
    if isinstance(operation, Operation):
        return _is_row_readable(acl_filter, operation, view) if operation.verb == READ else None
    verb, key = operation.verb, operation.key
    if verb == "get-tree":
        return True  # entries are filtered by `result_test`
    return acl_filter.may_read(Resource.KEY, key) if verb in ("get", GET_OR_EMPTY) else None


def _is_row_readable(acl_filter: ResultFilter, operation: Operation, view: CatalogView) -> bool:
    """Return whether a catalog row is readable. As in Consul, a service needs no `node:read`."""
    name = node_name(operation, view)
    node = view.node(name)
    owner = ""
    if node is not None:
        if operation.kind is Kind.SERVICE and (service := node.services.get(operation.id)):
            owner = service.record.name
        elif operation.kind is Kind.CHECK and (check := node.checks.get(operation.id)):
            owner = check.record.service_name
    return (
        acl_filter.service(owner) if owner else acl_filter.node(name if node is None else node.name)
    )
