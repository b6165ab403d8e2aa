"""The ACL permissions that endpoints declare.

| Permission | Meaning |
| --- | --- |
| `requires(resource, access, name)` | One permission, checked before the handler runs |
| `checked_by_handler(resource, ...)` | The handler checks, based on the body or the results |
| `KNOWN` | Any existing token, including the anonymous token |
| `OPEN` | Any request, even with an unknown token |

With ACLs disabled, none of these apply. A test iterates over all endpoints and fails for any that
performs no check.
"""

from collections.abc import Callable
from typing import Final

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.api.common.authorization import AuthRequirement, Check, Permission, Unseen, demand
from svcmesh.api.components import Call

READ, WRITE = AccessLevel.READ, AccessLevel.WRITE


def takes(
    resource: Resource, access: AccessLevel, name: Callable[[Call], str] = lambda _: ""
) -> Permission:
    """Return a permission that requires `access` to the resource named by `name(call)`."""
    return Permission(lambda call: demand(call, resource, access, name(call)))


def asks(*about: Resource, check: Check | None = None, unseen: Unseen | None = None) -> Permission:
    """Return a permission for a handler that does its own ACL checks on `resources`.

    `check`, if given, runs before the handler.
    """
    return Permission(check, about, unseen)


def _catalog_lookup(resource: Resource, name: Callable[[Call], str]) -> Permission:
    """Return the permission for a filtered read of one named service or node."""

    def unseen(call: Call, rights: Authorizer) -> RequiredAccess | None:
        need = RequiredAccess(resource, READ, name(call))
        return None if rights.reads_all(resource) or rights.allows(*need) else need

    return asks(Resource.NODE, Resource.SERVICE, unseen=unseen)


def list_of(resource: Resource) -> Permission:
    """Return the permission for a filtered list, empty if the token can read no `resource`."""

    def unseen(_: Call, rights: Authorizer) -> RequiredAccess | None:
        return (
            None if rights.allows_some(resource, READ, "") else RequiredPrefixAccess(resource, READ)
        )

    return asks(Resource.NODE, Resource.SERVICE, unseen=unseen)


def own_node(call: Call) -> str:
    return call.parts.config.node_name


def node_in_path(call: Call) -> str:
    """Return the node name in the path, in the catalog's spelling (lookup ignores case)."""
    found = call.parts.view.node(call.rest)
    return call.rest if found is None else found.name


def in_path(call: Call) -> str:
    """Return the path argument, which is the part of the URL path after the route's prefix."""
    return call.rest


OPEN: Final = Permission(who=AuthRequirement.ANYBODY)
KNOWN: Final = Permission(who=AuthRequirement.KNOWN)
AGENT_READ: Final = takes(Resource.AGENT, READ, own_node)
AGENT_WRITE: Final = takes(Resource.AGENT, WRITE, own_node)
OPERATOR_READ: Final = takes(Resource.OPERATOR, READ)
OPERATOR_WRITE: Final = takes(Resource.OPERATOR, WRITE)
ACL_READ: Final = takes(Resource.ACL, READ)
ACL_WRITE: Final = takes(Resource.ACL, WRITE)
NODE_READ: Final = takes(Resource.NODE, READ, node_in_path)
SERVICE_READ: Final = takes(Resource.SERVICE, READ, in_path)
CATALOG: Final = asks(Resource.NODE, Resource.SERVICE)
ONE_SERVICE: Final = _catalog_lookup(Resource.SERVICE, in_path)
"""The permission for a filtered read of the service named in the path."""
ONE_NODE: Final = _catalog_lookup(Resource.NODE, node_in_path)
