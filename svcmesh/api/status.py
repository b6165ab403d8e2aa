"""`/v1/status/...`: the Raft leader and peers, and this agent's readiness and domains."""

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import read_options
from svcmesh.api.common.permissions import OPEN
from svcmesh.api.components import Call
from svcmesh.cluster.lan.servers import ServerLiveness, server_address
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.store import ConsistentStore


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/status/leader", leader, OPEN, DcForwarding.ANY)
    endpoints.add("GET", "/v1/status/peers", peers, OPEN, DcForwarding.ANY)
    endpoints.add("GET", "/v1/status/ready", ready, OPEN, DcForwarding.LOCAL)
    endpoints.add("GET", "/v1/status/domains", domains, OPEN, DcForwarding.LOCAL)


async def leader(call: Call) -> Response:
    """Return the leader's address, or "" if there is none. A client agent queries a server."""
    read_options(call)
    store = call.components.store
    if store.is_server or not store.known_servers():
        return await json_response(call, leader_address(store))
    leader_id = await store.find_leader()
    address = next(
        (
            server_address(member)
            for member in call.components.lan.members()
            if leader_id is not None and member.tags.get("id") == leader_id
        ),
        "",
    )
    return await json_response(call, address)


async def peers(call: Call) -> Response:
    """List the RPC addresses of the Raft members, including those that have failed."""
    read_options(call)
    return await json_response(call, await call.components.store.find_peers())


async def ready(call: Call) -> Response:
    """Respond with 503 until this agent has synced its catalog, and with 200 from then on.

    An outage does not change the result, because it would take all agents out of a load balancer
    at once, although they can still answer.
    """
    if not call.components.readiness.has_synced:
        raise ApiError(503, "This agent has not synced its catalog since it started")
    return await json_response(call, True)


async def domains(call: Call) -> Response:
    """List the DNS domains of this agent, by which a template recognizes a DNS name."""
    return await json_response(call, call.components.config.domains)


def leader_address(store: ConsistentStore) -> str:
    """Return the Raft leader's RPC address, or "" if this agent knows of no live leader.

    No server is queried, so the result is reliable only on a server.
    """
    return _alive_servers(store).get(store.leader_id or "", "")


def _alive_servers(store: ConsistentStore) -> dict[str, str]:
    """Return the RPC addresses of the alive servers, keyed by server ID."""
    alive = (server for server in store.known_servers() if server.presence is ServerLiveness.ALIVE)
    return dict(sorted((server.id, join_host_port(*server.address)) for server in alive))
