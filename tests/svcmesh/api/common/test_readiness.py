"""Catalog reads before the first sync, and on an isolated agent."""

import asyncio

import pytest

from svcmesh.api.common import readiness
from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.client.transport import Transport
from svcmesh.net.api_connection import resolve_api_connection
from svcmesh.net.http.messages import Request
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.direct import DirectApi
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent

OWN = OwnNode(NodeId(NODE_ID))
CATALOG_PATHS = (
    "catalog/nodes", "catalog/services", "catalog/service/web", "catalog/node/n1",
    "catalog/node-services/n1", "health/service/web?passing", "health/node/n1",
    "health/checks/web", "health/state/any", "coordinate/nodes", "internal/ui/services",
    "internal/ui/nodes", "agent/map", "query", "query/web/execute", "query/web/explain",
)  # fmt: skip
AGENT_PATHS = ("agent/self", "agent/services", "agent/members", "agent/checks", "agent/overview")


def with_web(*, is_ready: bool) -> FakeAgent:
    agent = FakeAgent()
    agent.change(OWN, ServiceRecord(id="web", name="web"))
    agent.is_ready = is_ready
    return agent


async def test_catalog_requests_fail_before_the_catalog_is_synced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(readiness, "WAIT_S", 0.0)
    async with serving(with_web(is_ready=False)) as client:
        for path in CATALOG_PATHS:
            answer = await client.get(f"/v1/{path}")
            assert (path, answer.status, answer.text) == (
                path,
                500,
                "The catalog is not in sync yet",
            )
        refused = await client.put("/v1/catalog/deregister", json={"Node": "external"})
        assert refused.status == 500
        body = [{"Node": {"Verb": "get", "Node": {"Node": "n1"}}}]
        assert (await client.put("/v1/txn", json=body)).status == 500


async def test_read_waits_until_the_catalog_is_synced() -> None:
    agent = with_web(is_ready=False)
    async with serving(agent) as client:
        tasks = [asyncio.create_task(client.get(f"/v1/{path}")) for path in CATALOG_PATHS[:-2]]
        done, _ = await asyncio.wait(tasks, timeout=0.05)
        assert not done
        agent.change(OWN, ServiceRecord(id="web2", name="web"))
        agent.is_ready = True
        answers = await asyncio.gather(*tasks)
        assert {answer.status for answer in answers} == {200}
        assert len(answers[2].json) == 2


async def test_agent_endpoints_do_not_wait_for_the_catalog() -> None:
    async with serving(with_web(is_ready=False)) as client:
        for path in AGENT_PATHS:
            assert (await client.get(f"/v1/{path}")).status == 200


async def test_isolated_agent_responds_and_reports_it_in_headers() -> None:
    agent = with_web(is_ready=True)
    silent_since_at = asyncio.get_running_loop().time() - 60.0
    async with serving(agent) as client:

        async def contact(client: Client) -> tuple[str, int, str | None]:
            headers = (await client.get("/v1/health/service/web")).headers
            silent_s = int(headers["X-Consul-LastContact"]) // 1000
            return headers["X-Consul-KnownLeader"], silent_s, headers.get(readiness.ALONE)

        assert await contact(client) == ("true", 0, None)
        agent.readiness.change(Sync.COMPLETE, is_isolated=True, heard_at=silent_since_at)
        known, silent_s, alone = await contact(client)
        assert (known, silent_s >= 60, alone) == ("false", True, "true")
        agent.is_ready = True
        assert await contact(client) == ("true", 0, None)


async def test_python_client_accepts_responses_of_an_isolated_agent() -> None:
    agent = with_web(is_ready=True)
    agent.readiness.change(Sync.COMPLETE, is_isolated=True)
    async with serving(agent) as client:
        transport = Transport(resolve_api_connection(client.base))
        answer = await transport.get("/v1/health/service/web", timeout_s=5.0)
        await transport.close()
    assert answer.is_complete
    assert len(answer.value) == 1


@pytest.mark.parametrize(
    ("sync", "are_lost", "path", "status"),
    [
        (Sync.PARTIAL, False, "health/service/web", 200),
        (Sync.PARTIAL, False, "health/service/unknown", 500),
        (Sync.PARTIAL, False, "health/state/warning", 500),
        (Sync.COMPLETE, True, "health/service/unknown", 500),
        (Sync.COMPLETE, True, "health/state/warning", 200),
    ],
)
async def test_doubtful_empty_result_is_an_error_unless_it_diagnoses_an_isolated_agent(
    sync: Sync, are_lost: bool, path: str, status: int
) -> None:
    agent = with_web(is_ready=True)
    agent.readiness.change(sync)
    agent.readiness.note_peers(are_lost=are_lost, is_leader=False, heard_at=0)
    assert (await DirectApi(agent).get(f"/v1/{path}")).status == status


@in_virtual_time
async def test_waiting_query_gets_no_empty_result_once_the_agent_is_alone() -> None:
    agent, path = with_web(is_ready=True), "/v1/health/service/unknown"
    api = DirectApi(agent)
    index = (await api.get(path)).headers["X-Consul-Index"]
    waiting = api.get(f"{path}?index={index}&wait=5s")
    await asyncio.sleep(1)
    agent.readiness.note_peers(are_lost=True, is_leader=False, heard_at=0)
    assert (await waiting).status == 500


@pytest.mark.parametrize("is_alone", [False, True])
@in_virtual_time
async def test_woken_query_gets_a_cached_response_unless_the_agent_is_alone(monkeypatch, is_alone):
    shared = []
    monkeypatch.setattr(Request, "try_respond", lambda _, response: shared.append(response))
    # On a busy machine, the request that fills the cache could use up its time slice.
    monkeypatch.setattr("svcmesh.lib.loop.time_slicing.perf_counter", lambda: 0.0)
    agent, path = with_web(is_ready=True), "/v1/health/service/web"
    api = DirectApi(agent)
    index = (await api.get(path)).headers["X-Consul-Index"]
    waiting = api.get(f"{path}?index={index}")
    await asyncio.sleep(1)

    # Both of these run after the change, but before the waiting query is served.
    filling_cache = api.get(path)
    asyncio.get_running_loop().call_soon(
        lambda: agent.readiness.note_peers(are_lost=is_alone, is_leader=False, heard_at=0)
    )
    agent.change(OWN, ServiceRecord(id="web2", name="web"))
    await asyncio.gather(filling_cache, waiting)
    assert bool(shared) is not is_alone
