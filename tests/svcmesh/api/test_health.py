"""`/v1/health/...` and `/v1/status/...`."""

import pytest

from svcmesh.catalog.records import CheckRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, NodeHealthChanged, OwnNode
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.types import ServerId
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent, member

OWN = OwnNode(NodeId(NODE_ID))
STATES = ("passing", "warning", "critical")


def three_states() -> FakeAgent:
    """Return an agent with three external `web` nodes, each named after its check status."""
    agent = FakeAgent()
    for state in STATES:
        owner = ExternalNode(state)
        agent.change(
            owner, NodeRecord(name=state, address="10.0.0.1", datacenter="dc1", meta={"s": state})
        )
        agent.change(owner, ServiceRecord(id="web", name="web", tags=("all", state)))
        agent.change(
            owner,
            CheckRecord(id="c", name="check", status=state, service_id="web", service_name="web"),
        )
    return agent


async def nodes(client: Client, path: str) -> list[str]:
    answer = await client.get(path)
    assert answer.status == 200
    return [row["Node"] if isinstance(row["Node"], str) else row["Node"]["Node"]
            for row in answer.json]  # fmt: skip


async def test_instance_includes_its_node_and_checks(client: Client, agent: FakeAgent) -> None:
    agent.change(OWN, ServiceRecord(id="web-1", name="web", port=80))
    agent.change(
        OWN,
        CheckRecord(
            id="service:web-1",
            name="Service 'web' check",
            status="passing",
            output="ok",
            service_id="web-1",
            service_name="web",
            type="ttl",
        ),
    )
    assert (await client.get("/v1/health/service/web")).json == [
        {
            "Node": {
                "ID": NODE_ID,
                "Node": "n1",
                "Address": "127.0.0.9",
                "Datacenter": "dc1",
                "TaggedAddresses": {"lan": "127.0.0.9"},
                "Meta": {"consul-network-segment": ""},
                "CreateIndex": 1001,
                "ModifyIndex": 1001,
            },
            "Service": {
                "ID": "web-1",
                "Service": "web",
                "Tags": [],
                "Address": "",
                "Meta": None,
                "Port": 80,
                "Weights": {"Passing": 1, "Warning": 1},
                "EnableTagOverride": False,
                "Proxy": {"MeshGateway": {}, "Expose": {}},
                "Connect": {},
                "CreateIndex": 1,
                "ModifyIndex": 1002,
            },
            "Checks": [
                {
                    "Node": "n1",
                    "CheckID": "serfHealth",
                    "Name": "Serf Health Status",
                    "Status": "passing",
                    "Notes": "",
                    "Output": "Agent alive and reachable",
                    "ServiceID": "",
                    "ServiceName": "",
                    "ServiceTags": [],
                    "Type": "",
                    "Definition": {},
                    "CreateIndex": 1001,
                    "ModifyIndex": 1001,
                },
                {
                    "Node": "n1",
                    "CheckID": "service:web-1",
                    "Name": "Service 'web' check",
                    "Status": "passing",
                    "Notes": "",
                    "Output": "ok",
                    "ServiceID": "web-1",
                    "ServiceName": "web",
                    "ServiceTags": [],
                    "Type": "ttl",
                    "Definition": {},
                    "CreateIndex": 1003,
                    "ModifyIndex": 1003,
                },
            ],
        }
    ]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", ["critical", "passing", "warning"]),
        ("?passing", ["passing"]),
        ("?passing=1", ["passing"]),
        ("?passing=false", ["critical", "passing", "warning"]),
        ("?tag=ALL&tag=warning", ["warning"]),
        ("?node-meta=s:critical", ["critical"]),
        ("?passing&tag=warning", []),
    ],
)
async def test_instances_are_selected(query: str, expected: list[str]) -> None:
    async with serving(three_states()) as client:
        assert await nodes(client, f"/v1/health/service/Web{query}") == expected


async def test_a_failed_nodes_instances_are_not_passing(client: Client, agent: FakeAgent) -> None:
    agent.change(OWN, ServiceRecord(id="web-1", name="web"))
    assert await nodes(client, "/v1/health/service/web?passing") == ["n1"]
    agent.view.apply(NodeHealthChanged(NodeId(NODE_ID), is_alive=False))
    assert await nodes(client, "/v1/health/service/web?passing") == []
    (check,) = (await client.get("/v1/health/node/n1")).json
    assert (check["Status"], check["Output"]) == ("critical", "Agent not live or unreachable")


async def test_checks_are_listed_by_service_node_and_state() -> None:
    async with serving(three_states()) as client:
        assert sorted(await nodes(client, "/v1/health/checks/web")) == sorted(STATES)
        assert await nodes(client, "/v1/health/checks/web?node-meta=s:warning") == ["warning"]
        assert await nodes(client, "/v1/health/node/warning") == ["warning"]
        assert await nodes(client, "/v1/health/state/critical") == ["critical"]
        assert await nodes(client, "/v1/health/state/passing") == ["n1", "passing"]
        assert len(await nodes(client, "/v1/health/state/any")) == 4
        assert await nodes(client, "/v1/health/state/any?node-meta=s:passing") == ["passing"]
        assert await nodes(client, "/v1/health/state/excellent") == []


@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        ("health/service/web?passing=banana", 400, "Invalid value for ?passing"),
        ("health/service/", 400, "Missing service name"),
        ("health/checks/", 400, "Missing service name"),
        ("health/node/", 400, "Missing node name"),
        ("health/state/", 400, "Missing check state"),
        ("catalog/node/", 400, "Missing node name"),
        ("catalog/service/", 400, "Missing service name"),
        ("health/service/web?dc=nowhere", 500, "No path to datacenter"),
        ("status/leader?dc=nowhere", 500, "No path to datacenter"),
    ],
)
async def test_invalid_query_is_rejected(client: Client, path: str, status: int, text: str) -> None:
    answer = await client.get(f"/v1/{path}")
    assert (answer.status, answer.text) == (status, text)


async def test_leader_address_includes_the_port(client: Client, agent: FakeAgent) -> None:
    assert (await client.get("/v1/status/leader")).body == b'""'
    assert (await client.get("/v1/status/peers")).body == b"[]"
    agent.store.lead("10.0.0.1")
    assert (await client.get("/v1/status/leader")).body == b'"10.0.0.1:8300"'
    assert (await client.get("/v1/status/peers")).body == b'["10.0.0.1:8300"]'


async def test_client_agent_queries_a_server_for_the_leader(
    client: Client, agent: FakeAgent
) -> None:
    agent.table += [member("s1", id="one"), member("s2", id="two", port="8399")]
    agent.store.servers = [
        KnownServer(name, name, ("127.0.0.9", 8300), 2, ServerLiveness.ALIVE)
        for name in ("one", "two")
    ]
    assert (await client.get("/v1/status/leader")).body == b'""'
    agent.store.leader = ServerId("two")
    assert (await client.get("/v1/status/leader")).body == b'"127.0.0.9:8399"'


@pytest.mark.parametrize(
    ("path", "changes"),
    [("state/any", True), ("state/passing", True), ("state/warning", False), ("checks/web", False)],
)
async def test_index_of_all_checks_changes_when_an_instance_moves_to_another_port(
    path: str, changes: bool
) -> None:
    agent = three_states()
    async with serving(agent) as client:
        before = await client.get(f"/v1/health/{path}")
        moved = ServiceRecord(id="web", name="web", tags=("all", "passing"), port=5)
        agent.change(ExternalNode("passing"), moved)
        after = await client.get(f"/v1/health/{path}")
    assert (after.json, after.index > before.index) == (before.json, changes)


@pytest.mark.parametrize("path", ["node/db", "state/any", "state/passing", "state/critical"])
async def test_checks_of_a_node_are_sorted_by_id_ignoring_case(client, agent, path):
    owner, status = ExternalNode("db"), "critical" if "critical" in path else "passing"
    agent.change(owner, NodeRecord("db", "10.0.0.1", "dc1"))
    agent.change(owner, CheckRecord("m", "m", status))
    for name in "z", "Z", "a":
        agent.change(owner, ServiceRecord(name, name))
        agent.change(owner, CheckRecord(name, name, status, service_id=name))
    listed = (await client.get(f"/v1/health/{path}")).json
    assert [one["CheckID"] for one in listed if one["Node"] == "db"] == ["a", "m", "Z", "z"]
