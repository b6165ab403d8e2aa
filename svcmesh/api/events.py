"""`/v1/event/...`: firing user events, and the last ones that were for this node."""

import asyncio
import base64
from collections.abc import Sequence
from functools import partial

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.api.common.authorization import judge_again, sight_of
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import read_options
from svcmesh.api.common.permissions import asks, in_path, takes
from svcmesh.api.components import Call
from svcmesh.cluster.lan.events import UserEvent
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response


def add_routes(endpoints: Endpoints) -> None:
    """Add this area's endpoints."""
    fires = takes(Resource.EVENT, AccessLevel.WRITE, in_path)
    sees = asks(Resource.EVENT, unseen=_unseen)
    endpoints.add("PUT", "/v1/event/fire/", fire, fires, DcForwarding.ANY, argument="name")
    endpoints.add("GET", "/v1/event/list", partial(list_, endpoints.reads), sees, DcForwarding.OURS)


def _unseen(call: Call, rights: Authorizer) -> RequiredAccess | None:
    """The events of a name, for who may not see them: a watch would wait for ever."""
    name = call.param("name")
    if not name or rights.allows(Resource.EVENT, AccessLevel.READ, name):
        return None
    return RequiredAccess(Resource.EVENT, AccessLevel.READ, name)


async def fire(call: Call) -> Response:
    """Send an event to every node, or to those that the filters let in."""
    payload = await call.request.read()
    event = call.parts.events.fire(
        call.rest,
        payload,
        node_filter=call.param("node") or "",
        service_filter=call.param("service") or "",
        tag_filter=call.param("tag") or "",
    )
    # As in Consul, whose agents learn the time of their own events like everybody else.
    return await json_response(call, _event_json(event) | {"LTime": 0})


async def list_(reads: ReadService, call: Call) -> Response:
    """The last events, by `name` those of one; with an index as soon as there is a later one."""
    options = read_options(call)
    name, events = call.param("name") or "", call.parts.events
    recent = events.recent(name)
    deadline_at = asyncio.get_running_loop().time() + options.wait_s
    # The index is a hash of the last event's id: the query holds another list if it differs.
    while options.index and _index(recent) == options.index:
        if not await reads.waiting.next_call(events.watch, deadline_at):
            break
        recent = events.recent(name)
    if options.index:
        await judge_again(call)
    keep = sight_of(call).named(Resource.EVENT, lambda event: event.name)
    headers = {"X-Consul-Index": str(_index(recent))}
    return await json_response(call, Rows(recent, _event_json, keep=keep), headers)


def _index(events: Sequence[UserEvent]) -> int:
    return events[-1].index if events else 1


def _event_json(event: UserEvent) -> dict[str, object]:
    return {
        "ID": event.id,
        "Name": event.name,
        "Payload": base64.b64encode(event.payload).decode() if event.payload else None,
        "NodeFilter": event.node_filter,
        "ServiceFilter": event.service_filter,
        "TagFilter": event.tag_filter,
        "Version": event.version,
        "LTime": event.ltime,
    }
