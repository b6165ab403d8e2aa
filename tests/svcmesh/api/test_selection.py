"""`filter`, `near` and `node-meta`: which rows are listed, and in which order."""

from urllib.parse import quote

import pytest

from gossip.wire.messages import Coordinate
from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent

CANNOT = "Failed to create boolean expression evaluator: "


def place(x: float) -> Coordinate:
    return Coordinate((x, *[0.0] * 7), 1.5, 0.0, 1e-5)


def with_nodes() -> FakeAgent:
    """Return an agent with nodes `a` to `d`, each running `web`. Node `d` has no coordinate."""
    agent = FakeAgent()
    for name, x in (("a", 0.3), ("b", 0.1), ("c", 0.2), ("d", None)):
        owner = ExternalNode(name)
        record = NodeRecord(
            name=name,
            address="10.0.0.1",
            datacenter="dc1",
            meta={"even": "yes" if name in "bd" else "no"},
            coordinate=None if x is None else place(x),
        )
        agent.change(owner, record)
        agent.change(owner, ServiceRecord(id="w", name="web", port=ord(name), tags=(name,)))
        status = "passing" if name in "ab" else "critical"
        agent.change(owner, CheckRecord(id="c", name="c", status=status, service_id="w"))
    return agent


LISTS = ["catalog/nodes", "catalog/service/web", "health/service/web", "health/checks/web",
         "health/state/any"]  # fmt: skip


async def listed(client: Client, path: str) -> str:
    """Return the node names in a list response, concatenated, without the agent's own node."""
    answer = await client.get(f"/v1/{path}")
    assert answer.status == 200
    names = [row["Node"]["Node"] if "Service" in row else row["Node"] for row in answer.json]
    return "".join(name for name in names if name != "n1")


@pytest.mark.parametrize("path", LISTS)
async def test_near_sorts_by_distance(path: str) -> None:
    async with serving(with_nodes()) as client:
        assert await listed(client, f"{path}?near=b") == "bcad"
        assert await listed(client, f"{path}?near=A") == "acbd"


@pytest.mark.parametrize("near", ["d", "nobody", "_agent"])
async def test_near_a_node_without_a_coordinate_keeps_the_order(near: str) -> None:
    async with serving(with_nodes()) as client:
        for path in LISTS:
            assert await listed(client, f"{path}?near={near}") == "abcd"


async def test_near_agent_tracks_its_coordinate_without_waking_queries() -> None:
    agent = with_nodes()
    async with serving(agent) as client:
        for x, order in ((0.0, "bcad"), (0.4, "acbd")):
            agent.agent_coordinates = {"n1": place(x)}
            agent.coordinates.refresh()
            assert await listed(client, "catalog/service/web?near=_agent") == order
        first = await client.get("/v1/catalog/service/web?near=_agent")
        again = await client.get(
            f"/v1/catalog/service/web?near=_agent&index={first.index}&wait=20ms"
        )
        assert again.index == first.index


@pytest.mark.parametrize("path", LISTS)
async def test_node_meta_selects_nodes(path: str) -> None:
    async with serving(with_nodes()) as client:
        assert await listed(client, f"{path}?node-meta=even:yes") == "bd"
        assert await listed(client, f"{path}?node-meta=even:yes&node-meta=x:y") == ""


@pytest.mark.parametrize(
    ("path", "expression", "nodes"),
    [
        ("catalog/nodes", 'Meta.even+==+no', "ac"),
        ("catalog/service/web", "ServicePort+==+98", "b"),
        ("catalog/service/web", "NodeMeta.even+==+yes+and+d+in+ServiceTags", "d"),
        ("health/service/web", "Service.Port+==+98+or+Checks.Status+==+critical", "bcd"),
        ("health/checks/web", "Status+!=+passing", "cd"),
        ("health/state/any", "Node+matches+%22^[ab]$%22", "ab"),
        ("health/state/critical", "Node+==+d", "d"),
        ("health/node/c", "Status+==+critical", "c"),
        ("health/node/c", "Status+==+passing", ""),
    ],
)  # fmt: skip
async def test_filter_selects_rows(path: str, expression: str, nodes: str) -> None:
    async with serving(with_nodes()) as client:
        assert await listed(client, f"{path}?filter={expression}") == nodes


PROXY = {
    "Kind": "connect-proxy",
    "Name": "side",
    "Port": 81,
    "Proxy": {
        "DestinationServiceName": "web",
        "LocalServicePort": 80,
        "Upstreams": [{"DestinationName": "db", "LocalBindPort": 99}],
        "Expose": {"Paths": [{"Path": "/up", "LocalPathPort": 80, "ListenerPort": 98}]},
    },
}


@pytest.mark.parametrize(
    ("found", "expression"),
    [
        ("side", '{}Kind == "connect-proxy"'),
        ("side", "{}Proxy.DestinationServiceName == web"),
        ("side", "{0}Proxy.Mode != transparent and {0}Proxy.DestinationServiceName == web"),
        ("side", "{}Proxy.LocalServicePort == 80"),
        ("side", "{0}Proxy.Upstreams.DestinationName == db and {0}Proxy.Expose.Checks == false"),
        ("native", "{}Connect.Native == true"),
    ],
)
async def test_filter_selects_service_mesh_fields(found: str, expression: str) -> None:
    async with serving(FakeAgent()) as client:
        for body in ({"Name": "plain"}, {"Name": "native", "Connect": {"Native": True}}, PROXY):
            assert (await client.put("/v1/agent/service/register", json=body)).status == 200
        for path, prefix in (
            ("agent/services", ""),
            (f"catalog/service/{found}", "Service"),
            (f"health/service/{found}", "Service."),
        ):
            answer = await client.get(f"/v1/{path}?filter={quote(expression.format(prefix))}")
            assert len(answer.json) == 1, path


async def test_filter_on_a_node_selects_its_services() -> None:
    async with serving(with_nodes()) as client:
        for path, none in (("node", {}), ("node-services", [])):
            answer = await client.get(f"/v1/catalog/{path}/a?filter=Service+==+db")
            assert (answer.json["Node"]["Node"], answer.json["Services"]) == ("a", none)
            answer = await client.get(f"/v1/catalog/{path}/a?filter=Service+==+web")
            assert len(answer.json["Services"]) == 1


@pytest.mark.parametrize("path", [*LISTS, "catalog/node/a", "catalog/connect/web",
                                  "health/connect/web", "health/node/none"])  # fmt: skip
async def test_invalid_filter_is_a_server_error_as_in_consul(path: str) -> None:
    async with serving(with_nodes()) as client:
        answer = await client.get(f"/v1/{path}?filter=Nope+==+1")
        assert (answer.status, answer.text) == (500, f'{CANNOT}Selector "Nope" is not valid')
        answer = await client.get(f"/v1/{path}?filter=Nope")
        assert answer.text.startswith(f"{CANNOT}1:5 (4): no match found")


async def test_filter_passing_and_tag_are_combined() -> None:
    async with serving(with_nodes()) as client:
        path = "health/service/web?passing&filter=Node.Meta.even+==+yes"
        assert await listed(client, path) == "b"
        assert await listed(client, f"{path}&tag=a") == ""
