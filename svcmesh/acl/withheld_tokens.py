"""Decides when a read from another datacenter fails because its token had to stay behind.

Local tokens never leave their datacenter, and no token does without TLS. The anonymous token
applies instead. If it hides the whole result, the caller gets an error, because an empty result
would claim that nothing exists.

Nothing verifies a withheld token, so the error must not reveal more than the anonymous token may
know. It depends on that token's permissions, and on the data only for a service that it may read.
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.denials import strict
from svcmesh.acl.resolver import DENIED
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.token_context import IS_TOKEN_WITHHELD

WITHHELD: Final = (
    f"{DENIED}: the ACL token was not sent to this datacenter, and the anonymous token may not "
    "read the result. Use a global token, and set verify_outgoing on the servers"
)


class TokenWithheldError(SvcmeshError):
    """The result is empty for the anonymous token, but may not be for the caller's own."""

    http_status = 403

    def __init__(self) -> None:
        super().__init__(WITHHELD)


def replaces_token(authorizer: Authorizer) -> bool:
    """Return whether `authorizer` is enforced in place of the current request's own token."""
    return IS_TOKEN_WITHHELD.get() and strict(authorizer) is authorizer


def hides_service(authorizer: Authorizer, name: str, rows: Iterable[ServiceRow]) -> bool:
    """Return whether a withheld token may be why a service seems to lack the instances `rows`."""
    if not replaces_token(authorizer):
        return False
    visible = ResultFilter(authorizer)
    return not visible.service(name) or visible.missing_for_all(rows) is not None
