"""`/v1/catalog/...`; expected bodies are Consul 1.8's."""

from urllib.parse import quote

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import NodeId, ServiceRecord, TaggedAddress
from svcmesh.catalog.replica.changes import NodeHealthChanged, OwnNode
from svcmesh.cluster.wan.summaries.listing import DatacenterCount, GlobalService
from svcmesh.cluster.wan.topology import DcPlace
from tests.svcmesh.api.catalogs import with_externals
from tests.svcmesh.api.client import Client, serving, waiting
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent

WEB = ServiceRecord(id="web-1", name="web", tags=("a", "b"), port=80, address="10.0.0.9")


def with_web(record: ServiceRecord = WEB) -> FakeAgent:
    agent = FakeAgent()
    agent.change(OwnNode(NodeId(NODE_ID)), record)
    return agent


async def test_nodes_are_listed_with_their_indexes(client: Client) -> None:
    answer = await client.get("/v1/catalog/nodes")
    assert answer.status == 200
    assert answer.body == (
        b'[{"ID":"11111111-2222-3333-4444-555555555555","Node":"n1","Address":"127.0.0.9",'
        b'"Datacenter":"dc1","TaggedAddresses":{"lan":"127.0.0.9"},'
        b'"Meta":{"consul-network-segment":""},"CreateIndex":1001,"ModifyIndex":1001}]'
    )


async def test_a_service_is_joined_with_its_node() -> None:
    async with serving(with_web()) as client:
        answer = await client.get("/v1/catalog/service/web")
        assert answer.json == [
            {
                "ID": NODE_ID,
                "Node": "n1",
                "Address": "127.0.0.9",
                "Datacenter": "dc1",
                "TaggedAddresses": {"lan": "127.0.0.9"},
                "NodeMeta": {"consul-network-segment": ""},
                "ServiceKind": "",
                "ServiceID": "web-1",
                "ServiceName": "web",
                "ServiceTags": ["a", "b"],
                "ServiceAddress": "10.0.0.9",
                "ServiceTaggedAddresses": {
                    "lan_ipv4": {"Address": "10.0.0.9", "Port": 80},
                    "wan_ipv4": {"Address": "10.0.0.9", "Port": 80},
                },
                "ServiceWeights": {"Passing": 1, "Warning": 1},
                "ServiceMeta": {},
                "ServicePort": 80,
                "ServiceEnableTagOverride": False,
                "ServiceProxy": {"MeshGateway": {}, "Expose": {}},
                "ServiceConnect": {},
                "CreateIndex": 1,
                "ModifyIndex": 1002,
            }
        ]


async def test_given_tagged_addresses_are_kept() -> None:
    tagged = {"lan_ipv6": TaggedAddress("::5", 1)}
    async with serving(
        with_web(ServiceRecord(id="w", name="web", address="::9", tagged_addresses=tagged))
    ) as client:
        (row,) = (await client.get("/v1/catalog/service/web")).json
        assert row["ServiceTaggedAddresses"] == {
            "lan_ipv6": {"Address": "::5", "Port": 1},
            "wan_ipv6": {"Address": "::9", "Port": 0},
        }


async def test_a_failed_nodes_services_stay_listed() -> None:
    agent = with_web()
    async with serving(agent) as client:
        agent.view.apply(NodeHealthChanged(NodeId(NODE_ID), is_alive=False))
        assert len((await client.get("/v1/catalog/service/web")).json) == 1


async def test_an_unknown_service_is_an_empty_list(client: Client) -> None:
    answer = await client.get("/v1/catalog/service/none")
    assert (answer.status, answer.json, answer.index) == (200, [], 1000)


@pytest.mark.parametrize(
    ("query", "nodes"),
    [
        ("", ["e1", "e2"]),
        ("?tag=E1", ["e1"]),
        ("?tag=e1&tag=e2", []),
        ("?node-meta=rack:e2", ["e2"]),
        ("?node-meta=rack:e2&node-meta=rack2:x", []),
    ],
)
async def test_instances_are_selected_by_tags_and_node_metadata(
    query: str, nodes: list[str]
) -> None:
    async with serving(with_externals("e1", "e2")) as client:
        answer = await client.get(f"/v1/catalog/service/DB{query}")
        assert [row["Node"] for row in answer.json] == nodes


async def test_services_map_names_to_the_tags_of_all_instances() -> None:
    async with serving(with_externals("e1", "e2")) as client:
        assert (await client.get("/v1/catalog/services")).json == {"db": ["e1", "e2"]}
        some = await client.get("/v1/catalog/services?node-meta=rack:e2")
        assert some.json == {"db": ["e2"]}


async def test_node_includes_its_services_as_map_or_list() -> None:
    async with serving(with_externals("e1")) as client:
        by_id = (await client.get("/v1/catalog/node/E1")).json
        as_list = (await client.get("/v1/catalog/node-services/E1")).json
        assert by_id["Node"]["ID"] == ""
        assert by_id["Services"] == {
            "db": {
                "ID": "db",
                "Service": "db",
                "Tags": ["e1"],
                "Address": "",
                "Meta": None,
                "Port": 0,
                "Weights": {"Passing": 1, "Warning": 1},
                "EnableTagOverride": False,
                "Proxy": {"MeshGateway": {}, "Expose": {}},
                "Connect": {},
                "CreateIndex": 1003,
                "ModifyIndex": 1003,
            }
        }
        assert as_list == {"Node": by_id["Node"], "Services": [by_id["Services"]["db"]]}


async def test_node_can_be_looked_up_by_id_prefix(client: Client) -> None:
    node = (await client.get("/v1/catalog/node/n1")).json
    id_ = node["Node"]["ID"]
    for name in (id_, id_[:8], id_[:8].upper()):
        assert (await client.get(f"/v1/catalog/node/{name}")).json == node
    assert (await client.get(f"/v1/catalog/node/{id_[0]}")).json is None


async def test_an_unknown_node_is_null(client: Client) -> None:
    answer = await client.get("/v1/catalog/node/none")
    assert (answer.status, answer.body) == (200, b"null")


async def test_datacenters_are_listed_in_wan_order(client: Client, agent: FakeAgent) -> None:
    assert (await client.get("/v1/catalog/datacenters?dc=other")).json == ["dc1"]
    agent.wan.found = [DcPlace("dc1", ()), DcPlace("far", ()), DcPlace("dc2", ())]
    assert (await client.get("/v1/catalog/datacenters")).json == ["dc1", "far", "dc2"]


async def test_global_services_list_counts_per_datacenter(client: Client, agent: FakeAgent) -> None:
    places = (DatacenterCount("dc1", 3, 2, 1000), DatacenterCount("dc2", 1, 1, 2000))
    agent.wan.all_services = [GlobalService("web", places)]
    answer = await client.get("/v1/catalog/services?global")
    assert answer.json == [
        {
            "Service": "web",
            "Datacenters": [
                {"Datacenter": "dc1", "Instances": 3, "Healthy": 2, "Version": 1000},
                {"Datacenter": "dc2", "Instances": 1, "Healthy": 1, "Version": 2000},
            ],
        }
    ]
    assert (await client.get("/v1/catalog/services")).json == {}
    agent.wan.all_services = None
    answer = await client.get("/v1/catalog/services?global=1")
    assert (answer.status, answer.text) == (500, "No known Consul servers")


@pytest.mark.parametrize(
    ("expression", "found"),
    [
        ('"e1" in ServiceTags', {"db": ["e1"]}),
        ('Node == "e2"', {"db": ["e2"]}),
        ('ServiceMeta.x == "y"', {}),
        ('ServiceName == "db" and NodeMeta.rack != "e1"', {"db": ["e2"]}),
    ],
)
async def test_services_can_be_filtered_by_their_instances(
    expression: str, found: dict[str, list[str]]
) -> None:
    async with serving(with_externals("e1", "e2")) as client:
        answer = await client.get(f"/v1/catalog/services?filter={quote(expression)}")
        assert answer.json == found


@pytest.mark.parametrize("path", ["catalog/services", "catalog/services?node-meta=a:"])
@pytest.mark.parametrize("change", [{"port": 81}, {"address": "10.0.0.8"}, {"meta": {"a": "b"}}])
async def test_services_index_changes_with_an_instance(path, change):
    agent, path = with_web(), f"/v1/{path}"
    async with serving(agent) as client:
        before = await client.get(path)
        task = await waiting(client, path)
        agent.change(OwnNode(NodeId(NODE_ID)), replace(WEB, **change))
        after = await task
        assert after.json == before.json
        assert after.headers["x-consul-index"] != before.headers["x-consul-index"]


@pytest.mark.parametrize("path", ["nodes", f"services?filter={quote('Service.Port == 81')}"])
async def test_ui_lists_wake_on_instance_change(path):
    agent = with_web()
    async with serving(agent) as client:
        task = await waiting(client, f"/v1/internal/ui/{path}")
        agent.change(OwnNode(NodeId(NODE_ID)), replace(WEB, port=81))
        assert (await task).status == 200


async def test_filtered_services_query_wakes_on_instance_change() -> None:
    agent = with_web()
    async with serving(agent) as client:
        path = f"/v1/catalog/services?filter={quote('ServicePort == 81')}"
        assert (await client.get(path)).json == {}
        task = await waiting(client, path)
        agent.change(OwnNode(NodeId(NODE_ID)), replace(WEB, port=81))
        assert (await task).json == {"web": ["a", "b"]}


@pytest.mark.parametrize(
    ("query", "headers"),
    [
        ("?ns=team", {}),
        ("?partition=east", {}),
        ("?peer=dc9", {}),
        ("?sg=all", {}),
        ("", {"X-Consul-Namespace": "team"}),
        ("", {"X-Consul-Partition": "east"}),
    ],
)
async def test_namespace_partition_and_peer_requests_are_rejected(
    query: str, headers: dict[str, str]
) -> None:
    agent = with_web()
    async with serving(agent) as client:
        # Warm the response cache first: the cached response must not be served.
        for path in ("/v1/health/service/web", "/v1/kv/a", "/v1/agent/services"):
            for _ in range(2):
                await client.get(path)
            answer = await client.call("GET", path + query, headers=headers)
            assert (answer.status, "there are no" in answer.text) == (400, True)
        assert (await client.call("PUT", "/v1/kv/a" + query, headers=headers)).status == 400
        assert len(agent.store.state.keys) == 0
