"""`/v1/coordinate/...`"""

import asyncio
from dataclasses import replace

import pytest

from gossip import Coordinate
from svcmesh.catalog.records import NodeRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.cluster.wan.topology import DcPlace
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, config

COORD = {"Vec": [0.1, 0.2, 0, 0, 0, 0, 0, 0], "Error": 0.5, "Adjustment": 0.001, "Height": 0.002}
PLACE = Coordinate((0.1, 0.2, 0, 0, 0, 0, 0, 0), 0.5, 0.001, 0.002)


def external(agent: FakeAgent, name: str, coordinate: Coordinate | None = None) -> None:
    record = NodeRecord(name=name, address="10.8.0.1", datacenter="dc1", coordinate=coordinate)
    agent.change(ExternalNode(name), record)


async def test_agents_and_external_nodes_are_listed_by_name(
    client: Client, agent: FakeAgent
) -> None:
    external(agent, "ext", PLACE)
    agent.agent_coordinates["n1"] = PLACE
    agent.coordinates.refresh()
    answer = await client.get("/v1/coordinate/nodes")
    assert answer.json == [
        {"Node": "ext", "Segment": "", "Coord": COORD},
        {"Node": "n1", "Segment": "", "Coord": COORD},
    ]
    answer = await client.get("/v1/coordinate/node/N1")
    assert answer.json == [{"Node": "n1", "Segment": "", "Coord": COORD}]
    answer = await client.get("/v1/agent/self")
    assert answer.json["Coord"] == COORD


async def test_a_node_without_a_coordinate_is_not_found(client: Client, agent: FakeAgent) -> None:
    external(agent, "ext")
    assert (await client.get("/v1/coordinate/node/ext")).status == 404
    assert (await client.get("/v1/coordinate/node/nobody")).status == 404
    assert (await client.get("/v1/coordinate/nodes")).json == []


async def test_updated_coordinate_is_stored_exactly(client: Client, agent: FakeAgent) -> None:
    external(agent, "ext")
    answer = await client.put("/v1/coordinate/update", {"Node": "ext", "Coord": COORD})
    assert (answer.status, answer.body) == (200, b"")
    assert [record.coordinate for record in agent.catalog.amended] == [PLACE]
    answer = await client.get("/v1/coordinate/node/ext")
    assert answer.json == [{"Node": "ext", "Segment": "", "Coord": COORD}]


async def test_registering_the_node_again_keeps_its_coordinate(
    client: Client, agent: FakeAgent
) -> None:
    external(agent, "ext", PLACE)
    await client.put("/v1/catalog/register", {"Node": "ext", "Address": "10.8.0.2"})
    assert (await client.get("/v1/coordinate/node/ext")).json[0]["Coord"] == COORD


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        (b"x", 400, "Request decode failed"),
        (b'{"Node": "ext"}', 400, "Coord"),
        (b'{"Node": "ext", "Coord": {"Vec": [0, 0]}}', 500, "incompatible coordinate"),
        (b'{"Node": "ext", "Coord": {"Vec": ["0"]}}', 400, "Coord.Vec"),
        (b'{"Node": "ext", "Coord": {"Vec": [1e300,0,0,0,0,0,0,0]}}', 500, "incompatible"),
        (b'{"Node": "n1", "Coord": {"Vec": [0,0,0,0,0,0,0,0]}}', 500, "has an agent"),
        (b'{"Node": "ext", "Segment": "s", "Coord": {"Vec": [0,0,0,0,0,0,0,0]}}', 500, "segments"),
        (b'{"Node": "nobody", "Coord": {"Vec": [0,0,0,0,0,0,0,0]}}', 200, ""),
    ],
)
async def test_updates_are_validated(
    client: Client, agent: FakeAgent, body: bytes, status: int, text: str
) -> None:
    external(agent, "ext")
    answer = await client.put("/v1/coordinate/update", data=body)
    assert answer.status == status
    assert text in answer.text


async def test_blocking_query_waits_for_the_next_coordinate_refresh(
    client: Client, agent: FakeAgent
) -> None:
    first = await client.get("/v1/coordinate/nodes")
    agent.agent_coordinates["n1"] = PLACE
    asyncio.get_running_loop().call_later(0.05, agent.coordinates.refresh)
    answer = await client.get(f"/v1/coordinate/nodes?index={first.index}&wait=5s")
    assert answer.json == [{"Node": "n1", "Segment": "", "Coord": COORD}]
    assert answer.index > first.index


async def test_only_datacenters_with_coordinates_are_listed(
    client: Client, agent: FakeAgent
) -> None:
    agent.wan.found = [DcPlace("dc1", (("n1", PLACE),)), DcPlace("dc2", ())]
    answer = await client.get("/v1/coordinate/datacenters")
    entry = {"Node": "n1", "Segment": "", "Coord": COORD}
    assert answer.json == [{"Datacenter": "dc1", "AreaID": "wan", "Coordinates": [entry]}]


async def test_unknown_datacenter_is_an_error(client: Client) -> None:
    assert (await client.get("/v1/coordinate/nodes?dc=other")).status == 500


@pytest.mark.parametrize(
    ("method", "path"),
    [("GET", "nodes"), ("GET", "node/n1"), ("GET", "datacenters"), ("PUT", "update")],
)
async def test_endpoints_return_401_when_coordinates_are_disabled(method: str, path: str) -> None:
    async with serving(FakeAgent(config=replace(config(), disable_coordinates=True))) as client:
        answer = await client.call(method, f"/v1/coordinate/{path}")
        assert (answer.status, answer.text) == (401, "Coordinate support disabled")


async def test_no_node_is_in_a_network_segment(client: Client, agent: FakeAgent) -> None:
    agent.agent_coordinates["n1"] = Coordinate((0.0,) * 8, 1.0, 0.0, 0.0)
    agent.coordinates.refresh()
    assert len((await client.get("/v1/coordinate/nodes")).json) == 1
    assert (await client.get("/v1/coordinate/nodes?segment=s")).json == []
    assert (await client.get("/v1/coordinate/node/n1?segment=s")).status == 404
