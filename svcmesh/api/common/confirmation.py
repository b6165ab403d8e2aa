"""Orders HTTP requests with other agents' catalog writes (`catalog/confirmation/`)."""

from collections.abc import Awaitable, Sequence

from svcmesh.api.common.readiness import wait_for_catalog_sync
from svcmesh.api.components import Call, Handler
from svcmesh.net.http.messages import HandlerResult, Response, await_result
from svcmesh.net.http.responses import empty_response
from svcmesh.routing.definition import UNCONFIRMED


def marked(response: Response, *, is_confirmed: bool) -> Response:
    """Add the header `UNCONFIRMED` to the response to a write that was not confirmed."""
    if is_confirmed:
        return response
    return Response(response.body, {**response.headers, UNCONFIRMED: "true"}, response.status)


async def confirmed_response(call: Call, new_services: Sequence[str] = ()) -> Response:
    """Respond to a change of the local node, once the leader has it or has failed to confirm."""
    is_confirmed = await call.components.local.confirm(new_services)
    return marked(empty_response(), is_confirmed=is_confirmed)


async def sync_after_acquisition(call: Call) -> bool:
    """Fetch the writes of a lock's previous holders, and return whether that has succeeded."""
    # The acquisition shows that there is a leader, even if it has not responded recently.
    return await call.components.confirmation.sync_with_leader(insists=True)


async def sync_for_read(call: Call) -> bool:
    """Wait for the catalog. Return False if `?consistent` cannot fetch all confirmed writes."""
    await wait_for_catalog_sync(call)
    return "consistent" not in call.params or await call.components.confirmation.sync_with_leader()


def with_consistent_mode(handler: Handler) -> Handler:
    """Wrap the handler of a catalog read, so that it supports `?consistent`."""

    async def sync_and_handle(call: Call) -> HandlerResult:
        call.is_stale = not await sync_for_read(call)
        return await await_result(handler(call))

    def handle(call: Call) -> HandlerResult | Awaitable[HandlerResult]:
        return sync_and_handle(call) if "consistent" in call.params else handler(call)

    return handle
