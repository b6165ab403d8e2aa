"""`/v1/status/...`: who leads and who votes."""

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import read_options
from svcmesh.api.common.permissions import OPEN
from svcmesh.api.components import Call
from svcmesh.cluster.lan.servers import ServerLiveness, server_address
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.store import ConsistentStore


def add_routes(endpoints: Endpoints) -> None:
    """Add this area's endpoints."""
    endpoints.add("GET", "/v1/status/leader", leader, OPEN, DcForwarding.ANY)
    endpoints.add("GET", "/v1/status/peers", peers, OPEN, DcForwarding.ANY)


async def leader(call: Call) -> Response:
    """Address of the server that leads, empty without one; an agent that is no server asks one."""
    read_options(call)
    store = call.parts.store
    if store.is_server or not store.known_servers():
        return await json_response(call, leader_address(store))
    leader_id = await store.find_leader()
    address = next(
        (
            server_address(member)
            for member in call.parts.lan.members()
            if leader_id is not None and member.tags.get("id") == leader_id
        ),
        "",
    )
    return await json_response(call, address)


async def peers(call: Call) -> Response:
    """Addresses of the alive servers."""
    read_options(call)
    return await json_response(call, list(_alive_servers(call.parts.store).values()))


def leader_address(store: ConsistentStore) -> str:
    """Where the server is that leads, as this one knows; other agents have to ask."""
    return _alive_servers(store).get(store.leader_id or "", "")


def _alive_servers(store: ConsistentStore) -> dict[str, str]:
    """Where they take calls, by id."""
    alive = (one for one in store.known_servers() if one.presence is ServerLiveness.ALIVE)
    return dict(sorted((one.id, join_host_port(*one.address)) for one in alive))
