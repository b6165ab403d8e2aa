"""ACL permissions for KV requests on one key or on all keys under a prefix."""

from typing import Final

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.api.common.authorization import Permission, demand, refuse, rights_of
from svcmesh.api.common.permissions import asks
from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError

_PREFIX_PARAMETERS: Final = frozenset({"recurse", "keys", "locks", "folder"})
"""Parameters that make the path a key prefix instead of a single key."""


def _check_read(call: Call) -> None:
    """Require `key:read` for one key, or `key:list` for a prefix if the list policy is on."""
    if not _PREFIX_PARAMETERS & call.params.keys():
        demand(call, Resource.KEY, AccessLevel.READ, call.rest)
    elif call.parts.config.acl.enable_key_list_policy:
        demand(call, Resource.KEY, AccessLevel.LIST, call.rest)


def _missing_read_access(call: Call, rights: Authorizer) -> RequiredAccess | None:
    """Return the missing permission if no key under the requested prefix is readable."""
    if not _PREFIX_PARAMETERS & call.params.keys() or rights.allows_some(
        Resource.KEY, AccessLevel.READ, call.rest
    ):
        return None
    return RequiredPrefixAccess(Resource.KEY, AccessLevel.READ, call.rest)


def _write_permission(tree_parameter: str) -> Permission:
    """Return a permission to write one key, or a whole prefix if `tree_parameter` is given."""

    def check(call: Call) -> None:
        if tree_parameter not in call.params:
            demand(call, Resource.KEY, AccessLevel.WRITE, call.rest)
        elif not rights_of(call).allows_tree(Resource.KEY, AccessLevel.WRITE, call.rest):
            raise ApiError(
                403, refuse(call, RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, call.rest))
            )

    return Permission(check)


KEY_READ: Final = asks(Resource.KEY, check=_check_read, unseen=_missing_read_access)
KEY_WRITE: Final = _write_permission("sequence")
KEY_DELETE: Final = _write_permission("recurse")
