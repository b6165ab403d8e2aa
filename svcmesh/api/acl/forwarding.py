"""What an agent does before it forwards an ACL request to the leader, and after a write.

An acknowledged write must apply to the next request on the agent that received it. The leader
therefore reports its ACL indexes in a response header. A server waits until it has applied the
write, and a client agent bypasses its token replica until that has reached the index.
"""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final

from svcmesh.api.common.leader import forward_unless_elected
from svcmesh.api.components import Call, Handler
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.write_steps import allow_cancel
from svcmesh.net.http.messages import HandlerResult, Response

URGENT_INDEX: Final = "X-Svcmesh-Acl-Index"
"""Header between agents: the index of the last change to the permissions of existing tokens."""
GLOBAL_INDEX: Final = "X-Svcmesh-Acl-Global-Index"
"""Header between agents: the index of the last change that other datacenters replicate."""
CATCH_UP_S: Final = 3.0
"""How long the response to a write waits for the write to reach this agent."""
REPLICATION_ROUND_TRIPS: Final = 4
"""The round trips to the primary datacenter that a secondary one adds to `CATCH_UP_S`."""
REPLICATION_POLL_S: Final = 0.02


def at_acl_leader(handler: Handler, *, is_write: bool) -> Handler:
    """Wrap an ACL `handler` to run on the Raft leader.

    With `is_write`, a successful response is delayed, for a limited time, until the change is
    in effect on this agent.
    """

    async def run(call: Call) -> HandlerResult:
        if not call.components.store.access.is_leader:
            return await forward_unless_elected(call, handler)
        result = handler(call)
        return await result if isinstance(result, Awaitable) else result

    async def write(call: Call) -> HandlerResult:
        response = await run(call)
        allow_cancel()
        if isinstance(response, Response) and response.status == 200:
            await _catch_up(call, response)
        return response

    return write if is_write else run


async def _catch_up(call: Call, response: Response) -> None:
    """Wait a limited time for the ACL write in `response` to take effect on this agent.

    The ACL index headers of `response` are removed, or updated if it goes to another agent.
    """
    components, headers = call.components, dict(response.headers)
    urgent_index, global_index = (_pop_index(headers, key) for key in (URGENT_INDEX, GLOBAL_INDEX))
    wait_s = CATCH_UP_S
    if components.config.replicates_acls:
        round_trip_s = components.remote.round_trip_s(components.config.primary_datacenter)
        wait_s += REPLICATION_ROUND_TRIPS * round_trip_s
    # The write has succeeded, so a failure here must not change the response.
    with suppress(TimeoutError, SvcmeshError):
        async with asyncio.timeout(wait_s):
            if components.store.access.is_leader:
                # An index in the leader's own response is from the primary datacenter.
                await _wait_for_replication(call, global_index)
            if components.store.access.is_server:
                acls = await components.store.access.read()
                urgent_index, global_index = acls.urgent_index, acls.global_index
            if components.acl_resolver is not None:
                await components.acl_resolver.observe_write(urgent_index)
    if call.origin is not None:
        headers |= {URGENT_INDEX: str(urgent_index), GLOBAL_INDEX: str(global_index)}
    response.headers = headers


async def _wait_for_replication(call: Call, primary_index: int) -> None:
    status = call.components.acl_replication
    while status is not None and not status.failure and status.index < primary_index:  # noqa: ASYNC110 -- a plain record
        await asyncio.sleep(REPLICATION_POLL_S)


def _pop_index(headers: dict[str, str], name: str) -> int:
    """Remove a header and return its index, or 0 if it is missing or malformed."""
    text = headers.pop(name, "")
    return int(text) if text.isdecimal() and len(text) < 20 else 0
