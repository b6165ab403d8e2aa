"""`/v1/event/...`"""

import asyncio
from uuid import UUID

import pytest

from svcmesh.api.common.authorization import FILTERED_HEADER
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import Answer, Client, serving
from tests.svcmesh.api.fakes import FakeAgent


async def fire(client: Client, path: str, payload: bytes = b"") -> Answer:
    return await client.call("PUT", f"/v1/event/fire/{path}", data=payload)


async def test_fired_event_is_returned_and_listed(client: Client) -> None:
    answer = await fire(client, "deploy?node=n1", b"payload")
    assert answer.status == 200
    event_id = answer.json["ID"]
    assert str(UUID(event_id)) == event_id
    expected = {
        "ID": event_id,
        "Name": "deploy",
        "Payload": "cGF5bG9hZA==",
        "NodeFilter": "n1",
        "ServiceFilter": "",
        "TagFilter": "",
        "Version": 1,
        "LTime": 0,
    }
    assert answer.json == expected
    assert (await client.get("/v1/event/list")).json == [{**expected, "LTime": 1}]


async def test_an_event_for_other_nodes_is_not_listed_here(client: Client) -> None:
    await fire(client, "deploy?node=other")
    assert (await client.get("/v1/event/list")).json == []


async def test_empty_payload_is_null(client: Client) -> None:
    assert (await fire(client, "x")).json["Payload"] is None


async def test_list_is_filtered_by_name_in_arrival_order(client: Client) -> None:
    for name in ("a", "b", "a"):
        await fire(client, name)
    listed = (await client.get("/v1/event/list?name=a")).json
    assert [(event["Name"], event["LTime"]) for event in listed] == [("a", 1), ("a", 3)]
    empty = await client.get("/v1/event/list?name=c")
    assert (empty.json, empty.index) == ([], 1)


async def test_a_blocking_query_waits_for_an_event_of_its_name(
    client: Client, agent: FakeAgent
) -> None:
    await fire(client, "a")
    index = (await client.get("/v1/event/list?name=a")).index
    loop = asyncio.get_running_loop()
    loop.call_later(0.05, lambda: agent.events.fire("b", b""))
    loop.call_later(0.10, lambda: agent.events.fire("a", b"second"))
    answer = await client.get(f"/v1/event/list?name=a&index={index}&wait=5s")
    assert [event["LTime"] for event in answer.json] == [1, 3]
    assert answer.index != index


async def test_unknown_index_does_not_block(client: Client) -> None:
    await fire(client, "a")
    async with asyncio.timeout(30):
        assert len((await client.get("/v1/event/list?index=12345&wait=60s")).json) == 1


async def test_blocking_query_returns_on_timeout(client: Client) -> None:
    answer = await client.get("/v1/event/list?index=1&wait=50ms")
    assert (answer.json, answer.index) == ([], 1)


@pytest.mark.parametrize(
    ("path", "payload", "status", "text"),
    [
        ("", b"", 400, "Missing name"),
        ("x?tag=a", b"", 500, "Cannot provide tag filter without service filter"),
        ("x?node=(", b"", 500, "Invalid node filter: error parsing regexp"),
        ("x?dc=other", b"", 500, "No path to datacenter"),
        ("x", b"p" * 600, 500, "user event exceeds the limit of 512 bytes"),
        ("x", b"p" * 600_000, 413, "too large, max size"),
    ],
)
async def test_invalid_event_is_rejected(
    client: Client, path: str, payload: bytes, status: int, text: str
) -> None:
    answer = await fire(client, path, payload)
    assert answer.status == status
    assert text in answer.text


async def test_unreadable_event_does_not_change_the_index() -> None:
    # Consul's watches repeat all listed events unless the index identifies one of them.
    agent = agent_with_acls(Tokens({"narrow": "event:r:deploy"}))
    async with serving(agent) as client:
        agent.events.fire("deploy", b"")
        before = await call_as(client, "narrow", "GET", "/v1/event/list")
        agent.events.fire("hidden", b"")
        path = f"/v1/event/list?index={before.index}&wait=10ms"
        after = await call_as(client, "narrow", "GET", path)
    assert (after.index, after.json) == (before.index, before.json)
    assert after.headers[FILTERED_HEADER] == "true"
