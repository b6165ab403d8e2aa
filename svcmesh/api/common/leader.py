"""Requests about access control and the service mesh on their way to where they are answered.

That is the server that leads; in the primary data center, if they change what counts in all. They
travel as those for other data centers do, and are judged again where they arrive.
"""

from collections.abc import Awaitable
from typing import Final

from svcmesh.api.common.forwarding import pack_request, response_untrusted
from svcmesh.api.common.parameters import wait_options
from svcmesh.api.components import Call, Handler
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.net.http.messages import Answer, ApiError, Response
from svcmesh.net.rpc import OutcomeUnknownError, RpcError

METHOD: Final = "acl.request"
"""The call that takes a request to the leader: [the request as `forwarding` packs it, how many
agents it has passed]."""
PRIMARY: Final = "acl.primary"
"""The call that takes a request to the primary data center, as `forwarding` packs it."""
TIMEOUT_S: Final = 10.0


def at_leader(handler: Handler) -> Handler:
    """A handler that is called where the leader is, whoever was asked."""

    def handle(call: Call) -> Answer | Awaitable[Answer]:
        return handler(call) if call.parts.store.access.is_here else pass_on(call)

    return handle


def at_primary(handler: Handler) -> Handler:
    """A handler that is called in the primary data center, by the leader of another one."""

    def handle(call: Call) -> Answer | Awaitable[Answer]:
        return in_primary(call) if call.parts.config.copies_access else handler(call)

    return handle


def kept_by_primary(handler: Handler) -> Handler:
    """The same for what belongs to the service mesh, which needs no access control."""

    def handle(call: Call) -> Answer | Awaitable[Answer]:
        return in_primary(call) if call.parts.config.followed_datacenter else handler(call)

    return handle


async def in_primary(call: Call) -> Response:
    """Have the primary data center answer.

    Raises:
        ApiError: 500: it cannot be reached, or the outcome of a write is unknown.
    """
    primary = call.parts.config.primary_datacenter
    packed = pack_request(call, await call.request.read())
    try:
        answer = await call.parts.remote.call(
            primary, PRIMARY, packed, timeout_s=TIMEOUT_S, is_write=True
        )
    except (NoPathError, UnreachableError) as error:
        text = f"this is changed in {primary}: {error}"
        raise ApiError(500, text) from error
    except (OutcomeUnknownError, RpcError) as error:
        raise ApiError(500, f"rpc error making call: {error}") from error
    return response_untrusted(answer)[0]


async def pass_on(call: Call) -> Response:
    """Have the leader answer.

    Raises:
        ApiError: There is none, or the outcome of a write is unknown.
    """
    index, wait_s = wait_options(call)
    passed = call.parts.store.access.pass_on(
        METHOD,
        pack_request(call, await call.request.read()),
        hops=0,
        is_write=call.request.method != "GET",
        waits_s=wait_s if index else 0.0,
    )
    return response_untrusted(await passed)[0]
