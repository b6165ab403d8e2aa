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

from msgspec import Struct

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.api.common.authorization import (
    AuthRequirement,
    Check,
    HiddenTargetCheck,
    Permission,
    require,
)
from svcmesh.api.components import Call

READ, WRITE = AccessLevel.READ, AccessLevel.WRITE


class AccessCheck(Struct, frozen=True):
    """A `Check` of one permission, which the endpoint reference can read."""

    resource: Resource
    access: AccessLevel
    name: Callable[[Call], str]

    def __call__(self, call: Call) -> None:
        require(call, self.resource, self.access, self.name(call))


def requires(
    resource: Resource, access: AccessLevel, name: Callable[[Call], str] = lambda _: ""
) -> Permission:
    """Return a permission that requires `access` to the resource named by `name(call)`."""
    return Permission(AccessCheck(resource, access, name))


def checked_by_handler(
    *resources: Resource, check: Check | None = None, hidden_target: HiddenTargetCheck | None = None
) -> Permission:
    """Return a permission for a handler that does its own ACL checks on `resources`.

    `check`, if given, runs before the handler.
    """
    return Permission(check, resources, hidden_target)


def _catalog_lookup(resource: Resource, name: Callable[[Call], str]) -> Permission:
    """Return the permission for a filtered read of one named service or node."""

    def unseen(call: Call, authorizer: Authorizer) -> RequiredAccess | None:
        if authorizer.reads_all(resource) or authorizer.allows(resource, READ, name(call)):
            return None
        return RequiredAccess(resource, READ, name(call))

    return checked_by_handler(Resource.NODE, Resource.SERVICE, hidden_target=unseen)


def list_of(resource: Resource) -> Permission:
    """Return the `Permission` of an endpoint that lists nodes or services, filtered by ACLs.

    If the token may read no object of type `resource`, this is recorded as a denial, but the
    request still succeeds.
    """

    def unseen(_: Call, authorizer: Authorizer) -> RequiredAccess | None:
        return (
            None
            if authorizer.allows_some(resource, READ, "")
            else RequiredPrefixAccess(resource, READ)
        )

    return checked_by_handler(Resource.NODE, Resource.SERVICE, hidden_target=unseen)


def local_node_name(call: Call) -> str:
    return call.components.config.node_name


def node_in_path(call: Call) -> str:
    """Return the node name in the path, in the catalog's spelling (lookup ignores case)."""
    found = call.components.view.node(call.rest)
    return call.rest if found is None else found.name


def in_path(call: Call) -> str:
    """Return the path argument, which is the part of the URL path after the route's prefix."""
    return call.rest


OPEN: Final = Permission(requirement=AuthRequirement.NONE)
KNOWN: Final = Permission(requirement=AuthRequirement.KNOWN)
AGENT_READ: Final = requires(Resource.AGENT, READ, local_node_name)
AGENT_WRITE: Final = requires(Resource.AGENT, WRITE, local_node_name)
OPERATOR_READ: Final = requires(Resource.OPERATOR, READ)
OPERATOR_WRITE: Final = requires(Resource.OPERATOR, WRITE)
ACL_READ: Final = requires(Resource.ACL, READ)
ACL_WRITE: Final = requires(Resource.ACL, WRITE)
NODE_READ: Final = requires(Resource.NODE, READ, node_in_path)
SERVICE_READ: Final = requires(Resource.SERVICE, READ, in_path)
CATALOG: Final = checked_by_handler(Resource.NODE, Resource.SERVICE)
ONE_SERVICE: Final = _catalog_lookup(Resource.SERVICE, in_path)
"""The permission for a filtered read of the service named in the path."""
ONE_NODE: Final = _catalog_lookup(Resource.NODE, node_in_path)
