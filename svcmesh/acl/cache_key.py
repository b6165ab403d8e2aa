"""Cache keys for results that another datacenter has filtered by ACL token."""

from collections.abc import Hashable
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource
from svcmesh.acl.denials import strict

_RESOURCES: Final = tuple(Resource)


def permissions_key(authorizer: Authorizer) -> Hashable:
    """Return a value that changes whenever the results that a token may read change.

    Use it together with the token's secret ID. Tokens with equal permissions in this datacenter can
    have different ones in another.
    """
    enforced = strict(authorizer)
    # `acl:write` reveals secret IDs, for example those in prepared queries.
    reads_secrets = enforced.allows(Resource.ACL, AccessLevel.WRITE)
    return enforced is authorizer, reads_secrets, enforced.readable_together(_RESOURCES)
