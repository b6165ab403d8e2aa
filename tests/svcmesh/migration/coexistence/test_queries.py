"""Prepared query failover to a datacenter that Consul still manages."""

import asyncio
import json
from random import Random

import pytest

from svcmesh.catalog.records import QueryRecord
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.migration.coexistence.queries import query_methods
from svcmesh.migration.coexistence.reads import CoexistenceCalls, ConsulReads
from svcmesh.queries.execution import QueryNotFoundError
from tests.support.builders import new_consul_servers, new_query_failover
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker


def instance(name: str, status: str) -> dict[str, object]:
    return {
        "Node": {"Node": name, "Address": "10.2.0.1"},
        "Service": {"Service": "web", "Port": 80, "Tags": ["v1"]},
        "Checks": [{"CheckID": "c", "Status": status, "ServiceID": "web"}],
    }


async def answer(request: FakeRequest) -> FakeResponse:
    found = [instance("n1", "passing"), instance("n2", "critical")]
    match request.target.partition("?")[0]:
        case "/v1/health/service/web":
            return FakeResponse(json.dumps(found).encode())
        case "/v1/query/near/execute":
            selected = {"Service": "web", "Nodes": found[:1], "Datacenter": "dc2"}
            return FakeResponse(json.dumps(selected).encode())
        case _:
            return FakeResponse(b"Query not found", 404)


def test_failover_reads_instances_and_executes_queries_in_consul() -> None:
    async def main() -> None:
        async with consul(answer) as remote:
            servers = new_consul_servers([remote.address], Random())
            reads = ConsulReads(
                "dc1", {"dc2": servers}, FakeTracker(ActiveStore.SVCMESH), str, Random()
            )
            calls = CoexistenceCalls(None, reads, query_methods(reads))  # no svcmesh RPC is needed

            async def places() -> list[DcPlace]:
                return [DcPlace("dc1", ()), DcPlace("dc2", ())]

            failover = new_query_failover(calls, places)
            query = QueryRecord(id="q", name="q", claim=0, service="web", datacenters=("dc2",))
            found = await failover.execute(query, limit=0)
            assert found is not None
            assert (found.datacenter, [row.node.name for row in found.rows]) == ("dc2", ["n1"])
            for name in ("near", "_near._tcp"):
                named = await failover.execute_named("dc2", name, client="")
                assert [row.node.name for row in named.rows] == ["n1"]
            with pytest.raises(QueryNotFoundError):
                await failover.execute_named("dc2", "none", client="")
            await failover.close()
            reads.close()
            servers.close()

    asyncio.run(main())
