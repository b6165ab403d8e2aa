"""ACL permissions for KV requests on one key or on all keys under a prefix."""

from typing import Final

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.api.common.authorization import Permission, authorizer_of, record_denial, require
from svcmesh.api.common.permissions import checked_by_handler
from svcmesh.api.common.server_settings import has_key_list_policy
from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError

PREFIX_PARAMETERS: Final = frozenset({"recurse", "keys", "locks", "folder"})
"""Parameters that make the path a key prefix instead of a single key."""


def _check_read(call: Call) -> None:
    """Require `key:read` for one key, or `key:list` for a prefix if the list policy is on."""
    is_prefix = not PREFIX_PARAMETERS.isdisjoint(call.params)
    # A history is that of one key whatever the other parameters are, and is not filtered.
    if not is_prefix or "history" in call.params:
        require(call, Resource.KEY, AccessLevel.READ, call.rest)
    check_list_permission(call)


def check_list_permission(call: Call) -> None:
    """Require `key:list` if the request reads a prefix and the list policy is on."""
    if not PREFIX_PARAMETERS.isdisjoint(call.params) and has_key_list_policy(call):
        require(call, Resource.KEY, AccessLevel.LIST, call.rest)


def _missing_read_access(call: Call, authorizer: Authorizer) -> RequiredAccess | None:
    """Return the missing permission if no key under the requested prefix is readable."""
    if not PREFIX_PARAMETERS & call.params.keys() or authorizer.allows_some(
        Resource.KEY, AccessLevel.READ, call.rest
    ):
        return None
    return RequiredPrefixAccess(Resource.KEY, AccessLevel.READ, call.rest)


def _write_permission(tree_parameter: str) -> Permission:
    """Return a permission to write one key, or a whole prefix if `tree_parameter` is given."""

    def check(call: Call) -> None:
        if tree_parameter not in call.params:
            require(call, Resource.KEY, AccessLevel.WRITE, call.rest)
        elif not authorizer_of(call).allows_tree(Resource.KEY, AccessLevel.WRITE, call.rest):
            raise ApiError(
                403,
                record_denial(
                    call, RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, call.rest)
                ),
            )

    return Permission(check)


KEY_READ: Final = checked_by_handler(
    Resource.KEY, check=_check_read, hidden_target=_missing_read_access
)
KEY_WRITE: Final = _write_permission("sequence")
KEY_DELETE: Final = _write_permission("recurse")
