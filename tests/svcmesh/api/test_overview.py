"""`/v1/agent/overview`, and blocking queries based on a hash of the response."""

import asyncio
from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from svcmesh.api.common.hash_blocking import POLL_INTERVAL_S_MIN
from svcmesh.api.problems import PROBLEMS_SHOWN
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.records import CheckRecord, Kind, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeBound,
    NodeHealthChanged,
    OwnNode,
    RecordChanged,
)
from svcmesh.catalog.replica.repair.peer_consistency import Version
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.consistency import NamedDifference, PeerReport
from svcmesh.migration.coexistence.coexistence import Coexistence
from svcmesh.raft.types import ServerId
from tests.svcmesh.api.client import Client, waiting
from tests.svcmesh.api.fakes import FakeAgent, member

OVERVIEW = "/v1/agent/overview"


def break_web(agent: FakeAgent) -> None:
    owner = OwnNode(NodeId(agent.node_id))
    agent.change(owner, ServiceRecord("web-1", "web", port=80))
    agent.change(owner, CheckRecord("c", "HTTP", "critical", "refused", service_id="web-1"))


async def test_overview_lists_each_problem_with_cause_and_node(
    client: Client, agent: FakeAgent
) -> None:
    break_web(agent)
    answer = (await client.get(OVERVIEW)).json
    assert (answer["Node"], answer["Nodes"], answer["Services"]) == ("n1", 1, 1)
    (problem,) = answer["Problems"]
    assert (problem["Severity"], problem["Subject"], problem["Name"]) == (
        "outage", "service", "web",
    )  # fmt: skip
    (cause,) = problem["Causes"]
    assert (cause["Node"], cause["ServiceID"], cause["Text"]) == ("n1", "web-1", "refused")


async def test_problem_list_is_truncated_but_counts_are_complete(
    client: Client, agent: FakeAgent
) -> None:
    owner = OwnNode(NodeId(agent.node_id))
    for number in range(PROBLEMS_SHOWN + 1):
        name = f"s{number}"
        agent.change(owner, ServiceRecord(name, name))
        agent.change(owner, CheckRecord(name, "c", "critical", service_id=name))
    answer = (await client.get(OVERVIEW)).json
    assert len(answer["Problems"]) == PROBLEMS_SHOWN
    assert answer["Counts"]["outage"] == PROBLEMS_SHOWN + 1


async def test_many_failed_nodes_are_merged_only_on_request(client, agent):
    for name in "abcdef":
        agent.view.apply(NodeBound(NodeId(name), name, is_alive=False))
        agent.change(OwnNode(NodeId(name)), NodeRecord(name, "10.0.0.1", "dc1"))
    assert len((await client.get(OVERVIEW)).json["Problems"]) == 6
    (problem,) = (await client.get(f"{OVERVIEW}?merge")).json["Problems"]
    assert problem["Text"] == "6 nodes do not answer"


async def test_costly_overview_delays_only_blocking_queries(client, agent, monkeypatch):
    monkeypatch.setattr("svcmesh.api.overview.REST_S_PER_FAILURE", 60.0)
    break_web(agent)
    watcher = asyncio.create_task(client.get(f"{OVERVIEW}?index=1&wait=300ms"))
    began_at = asyncio.get_running_loop().time()
    assert (await client.get(OVERVIEW)).json["Problems"]
    assert (await watcher).json["Problems"]
    assert asyncio.get_running_loop().time() - began_at >= 0.3


async def test_servers_without_a_leader_are_a_problem(client: Client, agent: FakeAgent) -> None:
    server = KnownServer("a", "n1", ("127.0.0.9", 8300), 1, ServerLiveness.ALIVE)
    agent.store.servers = [server]
    answer = (await client.get(OVERVIEW)).json
    (problem,) = answer["Problems"]
    assert (problem["Subject"], problem["Severity"]) == ("store", "outage")
    assert answer["Store"]["HasLeader"] is False


async def test_overview_omits_local_servers_while_consul_is_authoritative(
    client: Client, agent: FakeAgent
) -> None:
    agent.store.servers = [KnownServer("a", "n1", ("127.0.0.9", 8300), 1, ServerLiveness.ALIVE)]
    coexistence = SimpleNamespace(
        uses_consul=True,
        is_stranded=False,
        consul_outage=AsyncMock(return_value=None),
    )
    agent.coexistence = cast("Coexistence", coexistence)
    answer = (await client.get(OVERVIEW)).json
    assert (answer["Store"], answer["Problems"][0]["Severity"]) == (None, "warning")


async def test_catalog_divergence_and_foreign_servers_are_problems(
    client: Client, agent: FakeAgent
) -> None:
    difference = NamedDifference("n3", False, Version(1, 4), Version(1, 9), True, 12.0, 11.0)
    fresh = PeerReport("n4", False, 1.0, 1.0, 1, (difference,))
    agent.consistency.peers = (PeerReport("n2", False, 12.0, 1.0, 1, (difference,)), fresh)
    agent.store.servers = [KnownServer("a", "n1", ("127.0.0.9", 8300), 1, ServerLiveness.ALIVE)]
    agent.store.leader = ServerId("a")
    agent.store.membership_problems = ["n5: a server of another group is in this data center"]
    problems = (await client.get(OVERVIEW)).json["Problems"]
    assert [(problem["Severity"], problem["Subject"], problem["Name"]) for problem in problems] == [
        ("degraded", "store", ""), ("warning", "agent", "n2"),
    ]  # fmt: skip


async def test_changes_can_be_filtered_by_service_and_node(
    client: Client, agent: FakeAgent
) -> None:
    n1 = NodeId(agent.node_id)
    agent.change(OwnNode(n1), ServiceRecord("web", "web", port=80))
    changes = [
        NodeBound(n1, "n1", is_alive=True),
        NodeHealthChanged(n1, is_alive=False),
        *(
            RecordChanged(ExternalNode("n2"), Kind.SERVICE, name, None, ServiceRecord(name, name))
            for name in ("web", "db")
        ),
    ]
    agent.changes.note(*changes, is_synced=True, now_utc=1_800_000_000.0)
    for parameters, expected in (
        ("service=Web", ["n2 web", "n1 ", "n1 "]),
        ("service=db", ["n2 db"]),
        ("node=N2", ["n2 db", "n2 web"]),
        ("node=n2&service=web", ["n2 web"]),
        ("node=n3", []),
    ):
        found = (await client.get(f"/v1/agent/changes?{parameters}")).json
        assert [f"{change['Node']} {change['Service']}" for change in found] == expected, parameters


async def test_blocking_query_waits_until_the_response_changes(
    client: Client, agent: FakeAgent
) -> None:
    index = (await client.get(OVERVIEW)).index
    task = await waiting(client, OVERVIEW)
    break_web(agent)
    answer = await task
    assert answer.index != index
    assert len(answer.json["Problems"]) == 1
    same = await client.get(f"{OVERVIEW}?index={answer.index}&wait=1ms")
    assert same.index == answer.index


@pytest.mark.parametrize("path", ["/v1/agent/consistency", "/v1/agent/members"])
async def test_endpoints_without_a_catalog_index_support_blocking(
    client: Client, agent: FakeAgent, path: str
) -> None:
    index = (await client.get(path)).index
    task = await waiting(client, path)
    agent.table.append(member("n2"))
    agent.consistency.agrees = False
    assert (await task).index != index


async def test_blocking_query_polling_is_rate_limited_on_a_busy_catalog(
    client: Client, agent: FakeAgent
) -> None:
    polls = []
    report = agent.consistency.report
    agent.consistency.report = lambda: polls.append("") or report()
    loop = asyncio.get_running_loop()
    began_at = loop.time()
    task = await waiting(client, "/v1/agent/consistency")
    for number in range(20):
        agent.change(OwnNode(NodeId(agent.node_id)), ServiceRecord(f"s{number}", "s"))
        await asyncio.sleep(0.01)
    assert len(polls) <= 2 + (loop.time() - began_at) / POLL_INTERVAL_S_MIN
    task.cancel()


async def test_irrelevant_change_does_not_extend_the_wait_time(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("svcmesh.api.common.hash_blocking.POLL_INTERVAL_S_MIN", 3600.0)
    path = "/v1/agent/consistency"
    index = (await client.get(path)).index
    task = asyncio.create_task(client.get(f"{path}?index={index}&wait=200ms"))
    await asyncio.sleep(0.05)
    agent.change(OwnNode(NodeId(agent.node_id)), ServiceRecord("s", "s"))
    assert (await asyncio.wait_for(task, 60)).index == index


async def test_rtt_change_does_not_change_the_overview_index(
    client: Client, agent: FakeAgent
) -> None:
    def far(ms: float) -> list[DcHealth]:
        return [DcHealth("dc1", 1, 1, 0.1), DcHealth("dc2", 3, 2, ms)]

    agent.facts = replace(agent.facts, datacenters=far(20.1))
    index = (await client.get(OVERVIEW)).index
    assert (await client.get("/v1/agent/datacenters")).json[1] == {
        "Name": "dc2", "Servers": 3, "Alive": 2, "Lost": False, "Leaderless": False, "RttMs": 20.1,
    }  # fmt: skip
    agent.facts = replace(agent.facts, datacenters=far(20.2))
    await agent.findings.all_problems(age_s_max=0.0)
    assert (await client.get(f"{OVERVIEW}?index={index}&wait=1ms")).index == index


async def test_nodes_that_fail_together_are_one_change_only_on_request(client, agent):
    for name, at_utc in zip("abcdefgh", [0, 1, *range(100, 106)], strict=True):
        agent.changes.add(Change(float(at_utc), ChangeKind.NODE_FAILED, name))
    assert len((await client.get(OVERVIEW)).json["Changes"]) >= 8
    changes = (await client.get(f"{OVERVIEW}?merge")).json["Changes"]
    found = [(one["Node"], one.get("NodeCount")) for one in changes[:3]]
    assert found == [("c", 6), ("b", None), ("a", None)]
