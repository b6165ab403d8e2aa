"""server-requests.md: a request that is safe to repeat passes a hung server within a second."""

import errno
from uuid import uuid4

import pytest

from svcmesh.acl.token_cache import FetchSecrets, ResolveToken
from svcmesh.agent.rpc.auto_encrypt import Enroll
from svcmesh.catalog.confirmation.messages import SaveRecords
from svcmesh.cluster.wan.distances import ListDistances
from svcmesh.cluster.wan.health import GetDcHealth
from svcmesh.cluster.wan.summaries.listing import ListGlobalServices
from svcmesh.cluster.wan.topology import ListPlaces
from svcmesh.diagnostics.lookups import stats
from svcmesh.diagnostics.lookups.messages import ListAskedNames, ListFailingClients
from svcmesh.mesh.serving import SignLeaf
from svcmesh.net.rpc import RpcPool
from svcmesh.net.rpc.watchdog import Watchdog
from svcmesh.store.forwarding.messages import RunQuery
from svcmesh.store.forwarding.snapshots import OpenSnapshot
from svcmesh.store.server.status import GetRaftStatus
from tests.simulation.cluster import RPC
from tests.simulation.kernel.processes import current_thread


def get(path):
    return lambda agent: agent.http("GET", path.format(new=uuid4()))


def register_with_a_full_disk(agent):
    agent.disk_error = errno.ENOSPC
    agent.put("catalog/register", {"Node": str(uuid4()), "Address": "192.0.2.1"})
    agent.disk_error = 0


REQUESTS = {
    RunQuery: get("kv/color"),
    GetRaftStatus: get("status/peers"),
    OpenSnapshot: get("snapshot?stale"),
    ListPlaces: get("catalog/datacenters"),
    ListDistances: get("query/nearest/execute"),
    ListGlobalServices: get("catalog/services?global"),
    GetDcHealth: get("agent/doctor"),
    ListFailingClients: get("agent/doctor"),
    ListAskedNames: get("agent/doctor"),
    SignLeaf: get("agent/connect/ca/leaf/{new}"),
    FetchSecrets: get("query"),
    ResolveToken: lambda agent: agent.http("GET", "agent/self", token=str(uuid4())),
    SaveRecords: register_with_a_full_disk,
    Enroll: lambda agent: agent.restart(),
}
"""Each RPC that any server can answer, and how to make a client agent send it."""


def delay_s(cluster, agent, rpc, server):
    """Hang `server` just as `agent` sends it `rpc`. Return the seconds until another responds."""
    is_leader, call, times = server is cluster.leader(), RpcPool.call, []

    def with_server_first(order):
        return lambda self, servers: order(self, sorted(servers, key=lambda to: to[0] != server.ip))

    async def observed_call(pool, to, request, **options):
        is_observed = isinstance(request, rpc) and current_thread().process is agent.process
        if is_observed and to[0] == server.ip and not times:
            times.append(cluster.now)
            # Some requests need the leader, so the other servers must still reach it.
            cluster.cut(agent, server, RPC) if is_leader else server.pause()
        response = await call(pool, to, request, **options)
        if is_observed and times:
            times.append(cluster.now)
        return response

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RpcPool, "call", observed_call)
        patch.setattr(stats, "SERVERS_TRIED", len(cluster.servers()))
        for name in "attempts", "responsive_first":
            patch.setattr(Watchdog, name, with_server_first(getattr(Watchdog, name)))
        REQUESTS[rpc](agent)
        cluster.wait_until(lambda: len(times) > 1, within_s=10)
    cluster.heal() if is_leader else server.resume()
    cluster.advance(6)
    return times[1] - times[0]


@pytest.mark.slow
def test_every_request_passes_each_hung_server_within_a_second(cluster):
    *servers, c1 = cluster.start("s1 s2 s3 c1", secure=True)
    token = servers[0].put("acl/token", {})["SecretID"]
    servers[0].post("query", {"Name": "db", "Service": {"Service": "db"}, "Token": token})
    nearest = {"Service": "none", "Failover": {"NearestN": 1}}
    servers[0].post("query", {"Name": "nearest", "Service": nearest})
    cluster.advance(3)

    for rpc in REQUESTS:
        for server in servers:
            assert delay_s(cluster, c1, rpc, server) < 1, (rpc.METHOD, server)
