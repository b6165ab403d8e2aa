"""Forwarding of requests to the Raft leader, mostly those for ACLs and the service mesh.

Writes to replicated records are sent to the primary datacenter. Requests are packed as in
`forwarding.py`, and the receiving server authorizes them again.
"""

from collections.abc import Awaitable
from typing import Final

from msgspec.structs import astuple

from svcmesh.api.common.forwarded_messages import LeaderRequest, PrimaryRequest
from svcmesh.api.common.forwarding import (
    MALFORMED_RESPONSE,
    WAIT_SPREAD,
    pack_request,
    response_untrusted,
)
from svcmesh.api.common.parameters import wait_options
from svcmesh.api.components import Call, Handler
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.errors import DecodeError
from svcmesh.net.http.messages import (
    ApiError,
    HandlerResult,
    Response,
    await_result,
    without_parameter,
)
from svcmesh.net.rpc import OutcomeUnknownError, RpcError
from svcmesh.store.results import NoLeaderError

TIMEOUT_S: Final = 10.0
LEADER_PATHS: Final = (
    "/v1/acl/",
    "/v1/agent/connect/ca/roots",
    "/v1/connect/",
    "/v1/config",
    "/v1/lookups",
    # Writes of external records (`delegate_write` in `external.py`).
    "/v1/catalog/register",
    "/v1/catalog/deregister",
    "/v1/coordinate/update",
    "/v1/node/deregister/",
    "/v1/query",
    "/v1/routing/",
    "/v1/txn",
)
"""The paths that a leader serves for other agents. An older leader rejects paths added here."""


def at_leader(handler: Handler) -> Handler:
    """Wrap `handler` to run on the leader, forwarding the request there if necessary.

    The endpoint's path must be under one of `LEADER_PATHS`.
    """

    def handle(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        if call.components.store.access.is_leader:
            return handler(call)
        return forward_unless_elected(call, handler)

    return handle


def at_primary(handler: Handler) -> Handler:
    """Wrap `handler` to forward to the primary datacenter if this one replicates its ACLs."""

    def handle(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        return forward_to_primary(call) if call.components.config.replicates_acls else handler(call)

    return handle


def at_mesh_primary(handler: Handler) -> Handler:
    """Wrap a service mesh `handler` to run in the primary datacenter, even without ACLs."""

    def handle(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        return (
            forward_to_primary(call)
            if call.components.config.followed_datacenter
            else handler(call)
        )

    return handle


async def forward_to_primary(call: Call) -> Response:
    """Forward the request to the primary datacenter and return its response.

    Raises:
        ApiError: 500 if the datacenter is unreachable or the outcome of a write is unknown.
    """
    primary = call.components.config.primary_datacenter
    # If `dc` is set, it names this datacenter. Remove it, or the primary would forward it back.
    for name in "dc", "datacenter":
        call.request.target = without_parameter(call.request.target, name)
    packed = PrimaryRequest(*astuple(pack_request(call, await call.request.read())))
    try:
        answer = await call.components.remote.call(
            primary, packed, timeout_s=TIMEOUT_S, is_write=True
        )
    except (NoPathError, UnreachableError) as error:
        text = f"this change must be made in the primary datacenter {primary}: {error}"
        raise ApiError(500, text) from error
    except (OutcomeUnknownError, RpcError) as error:
        raise ApiError(500, f"rpc error making call: {error}") from error
    except DecodeError as error:
        raise ApiError(500, MALFORMED_RESPONSE) from error
    return response_untrusted(answer)


async def forward_unless_elected(call: Call, handler: Handler) -> HandlerResult:
    """Forward the request to the leader, or run `handler` if this agent wins the election."""
    try:
        return await forward_to_leader(call)
    except NoLeaderError:
        if not call.components.store.access.is_leader:
            raise
    # A blocking query has used an unknown part of its wait time, so respond without blocking.
    call.params = {name: values for name, values in call.params.items() if name != "index"}
    return await await_result(handler(call))


async def forward_to_leader(call: Call) -> Response:
    """Forward the request to the Raft leader and return its response.

    Raises:
        NoLeaderError, StoreError: The request has had no effect.
        OutcomeUnknownError: A write may or may not have been applied.
        ApiError: The request or the response is malformed.
    """
    index, wait_s = wait_options(call)
    pending = call.components.store.access.forward(
        LeaderRequest(pack_request(call, await call.request.read()), hops=0),
        is_write=call.request.method != "GET",
        waits_s=wait_s * WAIT_SPREAD if index else 0.0,
    )
    return response_untrusted(await pending)
