"""What a token needs for keys: one key, or all below a path."""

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

_OF_TREES: Final = frozenset({"recurse", "keys", "locks", "folder"})
"""Parameters with which a path names all keys below it."""


def _check_read(call: Call) -> None:
    """One key takes `read`; a tree is filtered, and takes `list` where that is asked for."""
    if not _OF_TREES & call.params.keys():
        demand(call, Resource.KEY, AccessLevel.READ, call.rest)
    elif call.parts.config.acl.enable_key_list_policy:
        demand(call, Resource.KEY, AccessLevel.LIST, call.rest)


def _unseen(call: Call, rights: Authorizer) -> RequiredAccess | None:
    """The keys below a path, if none of them can be read."""
    if not _OF_TREES & call.params.keys() or rights.allows_some(
        Resource.KEY, AccessLevel.READ, call.rest
    ):
        return None
    return RequiredPrefixAccess(Resource.KEY, AccessLevel.READ, call.rest)


def _changing(tree_parameter: str) -> Permission:
    """For a change of one key, or with a parameter of any that begins so."""

    def check(call: Call) -> None:
        if tree_parameter not in call.params:
            demand(call, Resource.KEY, AccessLevel.WRITE, call.rest)
        elif not rights_of(call).allows_tree(Resource.KEY, AccessLevel.WRITE, call.rest):
            raise ApiError(
                403, refuse(call, RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, call.rest))
            )

    return Permission(check)


KEY_READ: Final = asks(Resource.KEY, check=_check_read, unseen=_unseen)
KEY_WRITE: Final = _changing("sequence")
KEY_DELETE: Final = _changing("recurse")
