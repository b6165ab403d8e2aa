"""What a token needs for an endpoint.

| permission | for |
| --- | --- |
| `takes(resource, access, name)` | one thing that request and agent name: without the right, 403 |
| `asks(resource, ...)` | what depends on the body, or on what is found: the endpoint asks itself |
| `KNOWN` | everybody whose token there is; who shows none is anonymous |
| `OPEN` | everybody, known or not |

Without access control nothing of this is in the way of a request. A test goes through all
endpoints, and fails for one that asks nobody.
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
    """For who has a right: `access` to the resource that `name` finds in the request."""
    return Permission(lambda call: demand(call, resource, access, name(call)))


def asks(*about: Resource, check: Check | None = None, unseen: Unseen | None = None) -> Permission:
    """For who passes `check`, since the endpoint itself asks about these resources."""
    return Permission(check, about, unseen)


def _of_catalog(resource: Resource, name: Callable[[Call], str]) -> Permission:
    """For rows about one service or node."""

    def unseen(call: Call, rights: Authorizer) -> RequiredAccess | None:
        need = RequiredAccess(resource, READ, name(call))
        return None if rights.reads_all(resource) or rights.allows(*need) else need

    return asks(Resource.NODE, Resource.SERVICE, unseen=unseen)


def list_of(resource: Resource) -> Permission:
    """For all rows of a kind, which show empty to who may read none."""

    def unseen(_: Call, rights: Authorizer) -> RequiredAccess | None:
        return (
            None if rights.allows_some(resource, READ, "") else RequiredPrefixAccess(resource, READ)
        )

    return asks(Resource.NODE, Resource.SERVICE, unseen=unseen)


def own_node(call: Call) -> str:
    """The name of this agent's node."""
    return call.parts.config.node_name


def node_in_path(call: Call) -> str:
    """The node that the path names, as it is called: letter case makes no other of it."""
    found = call.parts.view.node(call.rest)
    return call.rest if found is None else found.name


def in_path(call: Call) -> str:
    """The name that the path ends in."""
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
ONE_SERVICE: Final = _of_catalog(Resource.SERVICE, in_path)
"""Rows about the service that the path names."""
ONE_NODE: Final = _of_catalog(Resource.NODE, node_in_path)
