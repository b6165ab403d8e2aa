"""Applies `acl/withheld_tokens.py` to the HTTP reads that another datacenter has forwarded."""

import json
from collections.abc import Awaitable
from typing import Final

from dnsserver.names import CONNECT
from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource
from svcmesh.acl.withheld_tokens import TokenWithheldError, hides_service, replaces_token
from svcmesh.api.common.authorization import Permission, authorizer_of
from svcmesh.api.common.permissions import ONE_NODE, ONE_SERVICE, node_in_path
from svcmesh.api.components import Call
from svcmesh.api.kv_permissions import KEY_READ, PREFIX_PARAMETERS
from svcmesh.net.http.messages import ApiError, HandlerResult, Response

EMPTY_BYTES_MAX: Final = 64
"""A longer body is not an empty result."""
NODE_LISTS: Final = frozenset({"/v1/catalog/nodes", "/v1/coordinate/nodes"})


async def require_true_result(
    call: Call, permission: Permission, pending: Awaitable[HandlerResult]
) -> Response:
    """Await and return a handler's response. `txn_permissions.py` covers transactions.

    Raises:
        TokenWithheldError: The result of a GET may be empty only because a token was withheld.
    """

    def check(status: int, body: bytes) -> None:
        authorizer = authorizer_of(call)
        is_affected = call.request.method == "GET" and replaces_token(authorizer)
        if is_affected and _is_empty(status, body) and _hides(call, permission, authorizer):
            raise TokenWithheldError

    try:
        response = await pending
    except ApiError as error:
        check(error.http_status, error.text.encode())
        raise
    assert isinstance(response, Response)
    check(response.status, response.body)
    return response


def _is_empty(status: int, body: bytes) -> bool:
    """Return True for a 404 without text, and for JSON such as `[]` or `{"Node": null}`."""
    if status == 404:
        return not body
    if status != 200 or len(body) > EMPTY_BYTES_MAX:
        return False
    try:
        found = json.loads(body)
    except ValueError:
        return False
    return all(one is None for one in found.values()) if isinstance(found, dict) else not found


def _hides(call: Call, permission: Permission, authorizer: Authorizer) -> bool:
    if permission is ONE_SERVICE:
        name = CONNECT + call.rest if call.route.path.endswith("/connect/") else call.rest
        return hides_service(authorizer, call.rest, call.components.view.service_rows(name.lower()))
    if permission is ONE_NODE:
        return not authorizer.allows(Resource.NODE, AccessLevel.READ, node_in_path(call))
    if permission is KEY_READ:
        # A single key that may not be read has been denied already.
        is_prefix = not PREFIX_PARAMETERS.isdisjoint(call.params)
        return is_prefix and not authorizer.allows_tree(Resource.KEY, AccessLevel.READ, call.rest)
    resources = (Resource.NODE,) if call.route.path in NODE_LISTS else permission.resources
    return not all(map(authorizer.reads_all, resources))
