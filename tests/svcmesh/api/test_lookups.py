"""`/v1/lookups`, and the counting of HTTP requests."""

import asyncio
from typing import Any

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.catalog.records import NodeRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.dnsserver.fakes import wire_name
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import serving, waiting
from tests.svcmesh.api.fakes import FakeAgent, member
from tests.svcmesh.diagnostics.lookups.cluster import register
from tests.svcmesh.routing.fakes import set_policy


async def test_cached_and_blocking_requests_count_once_each() -> None:
    agent = FakeAgent()
    register(agent, "db")
    async with serving(agent) as client:
        for _ in range(5):
            await client.get("/v1/health/service/db")
        blocked = await waiting(client, "/v1/health/service/db")
        register(agent, "db", "changed")
        await asyncio.wait_for(blocked, 30)
        await agent.lookups.close()
        (row,) = (await client.get("/v1/lookups")).json["Lookups"]
    assert row.pop("First") == row.pop("Last")
    assert row == {
        "Service": "db", "Name": "db", "Client": "", "Node": "n1", "Agent": "n1",
        "Protocol": "http", "Count": 7, "Failed": 0, "Result": "ok",
    }  # fmt: skip


async def test_live_and_failed_agents_without_a_report_are_listed() -> None:
    agent = FakeAgent()
    agent.table += [
        member("old", role="node"),
        member("failed", MemberStatus.FAILED, role="consul"),
        member("left", MemberStatus.LEFT, role="node"),
        member("plain-serf"),
    ]
    async with serving(agent) as client:
        assert (await client.get("/v1/lookups")).json["NoReport"] == ["failed", "old"]


@pytest.mark.parametrize(
    ("since", "status"),
    [("7d", 200), ("90m", 200), ("8d", 400), ("0s", 400), ("-1h", 400), ("", 400), ("soon", 400)],
)
async def test_since_must_be_a_duration_of_up_to_seven_days(since: str, status: int) -> None:
    async with serving(FakeAgent()) as client:
        assert (await client.get(f"/v1/lookups?since={since}")).status == status


async def test_acls_hide_rows_without_making_their_service_unused() -> None:
    services = "service:r:Billing service:r:idle"
    tokens = {
        "all": "service:r:* node:r:*",
        "client": f"{services} node:r:n1 node:r:app",
        "no-client": f"{services} node:r:n1",
        "no-agent": f"{services} node:r:app",
        "no-service": "node:r:*",
    }
    agent = agent_with_acls(Tokens(tokens))
    agent.table.append(member("old", role="node"))
    for name in ("Billing", "idle", "secret"):
        register(agent, name)
    agent.change(ExternalNode("app"), NodeRecord(name="app", address="10.7.0.7", datacenter="dc1"))
    agent.lookups.counts.count_dns(wire_name("billing.service.consul"), 0, "10.7.0.7", None)
    await agent.lookups.close()
    async with serving(agent) as client:

        async def seen(token: str) -> tuple[Any, ...]:
            found = (await call_as(client, token, "GET", "/v1/lookups")).json
            return [row["Node"] for row in found["Lookups"]], found["Unused"], found["NoReport"]

        assert {token: await seen(token) for token in tokens} == {
            "all": (["app"], ["idle", "secret"], ["old"]),
            "client": (["app"], ["idle"], []),
            "no-client": ([], ["idle"], []),
            "no-agent": ([], ["idle"], []),
            "no-service": ([], [], ["old"]),
        }
        for token in tokens:
            found = (await call_as(client, token, "GET", "/v1/lookups?by-service")).json
            assert found["Clients"] == ({"billing": 1} if token in ("all", "client") else {})
            assert found["AllReported"] is False  # even if the token cannot see the silent agent


async def test_clients_are_counted_once_for_each_registered_service_that_they_use() -> None:
    agent = agent_with_acls(Tokens({"reader": "service:r:db service:r:spare node:r:*"}))
    for name in ("db", "spare", "secret"):
        register(agent, name)
    set_policy(agent.view, "db", Failover=["spare", "secret"])
    for name, address in (("db", "7"), ("a.db", "7"), ("a.db", "8"), ("typo", "9")):
        query = wire_name(f"{name}.service.consul")
        agent.lookups.counts.count_dns(query, 0, f"10.7.0.{address}", None)
    await agent.lookups.close()
    async with serving(agent) as client:
        found = (await call_as(client, "reader", "GET", "/v1/lookups?by-service")).json
    assert (found["Clients"], found["AllReported"]) == ({"db": 2, "spare": 1}, True)
    assert "Lookups" not in found


async def test_lookup_that_a_policy_sends_to_another_datacenter_is_listed_for_its_target() -> None:
    agent = agent_with_acls(Tokens({"reader": "service:r:shop service:r:db node:r:*"}))
    register(agent, "db")
    set_policy(agent.view, "shop", "replica.db.service.dc2=1", Failover=["secret.service.dc2"])
    agent.lookups.counts.count_dns(wire_name("shop.service.consul"), 0, "10.7.0.7", None)
    await agent.lookups.close()
    async with serving(agent) as client:
        found = (await call_as(client, "reader", "GET", "/v1/lookups?service=db")).json
    assert [(row["Name"], row["Targets"]) for row in found["Lookups"]] == [
        ("shop", ["db.service.dc2"])
    ]
    assert found["Unused"] == ["db"]
