"""`/v1/operator/keyring`, `/v1/agent/force-leave/` and `/v1/agent/monitor`."""

import asyncio
import logging

import aiohttp
import pytest

from gossip import KeyOperation, KeyReport, MemberName, TooLargeError
from tests.support.patience import until
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, FakePool

KEY, KEY_TEXT = b"k" * 16, "a2tra2tra2tra2tra2traw=="
N1, N2 = MemberName("n1"), MemberName("n2")


async def test_keys_are_listed_with_the_number_of_members_that_have_them(
    client: Client, agent: FakeAgent
) -> None:
    agent.pool.report = KeyReport(
        2, answers=2, keys_of={N1: ("a", "b"), N2: ("a",)}, primary_keys={"a": 2}
    )
    answer = await client.get("/v1/operator/keyring?relay-factor=3&local-only=true")
    assert answer.json == [
        {
            "WAN": False,
            "Datacenter": "dc1",
            "Segment": "",
            "Keys": {"a": 2, "b": 1},
            "PrimaryKeys": {"a": 2},
            "NumNodes": 2,
        }
    ]
    assert agent.pool.key_calls == [(KeyOperation.LIST, b"", 3)]


@pytest.mark.parametrize(
    ("method", "operation"),
    [
        ("POST", KeyOperation.INSTALL),
        ("PUT", KeyOperation.USE),
        ("DELETE", KeyOperation.REMOVE),
    ],
)
async def test_http_method_selects_the_keyring_operation(
    client: Client, agent: FakeAgent, method: str, operation: KeyOperation
) -> None:
    answer = await client.call(method, "/v1/operator/keyring", json={"Key": KEY_TEXT})
    assert (answer.status, answer.body) == (200, b"")
    assert agent.pool.key_calls == [(operation, KEY, 0)]


async def test_error_lists_failed_members(client: Client, agent: FakeAgent) -> None:
    agent.pool.report = KeyReport(3, answers=3, failures={N2: "no keyring"})
    answer = await client.call("POST", "/v1/operator/keyring", json={"Key": KEY_TEXT})
    assert answer.status == 500
    assert answer.text == (
        "2 errors occurred:\n\t* dc1 (LAN) error: 1/3 nodes reported failure\n"
        "\t* n2: no keyring\n\n"
    )


async def test_members_of_both_pools_that_fail_are_listed_together(
    client: Client, agent: FakeAgent
) -> None:
    report = KeyReport(1, answers=1, failures={MemberName("n1.dc1"): "no keyring"})
    agent.wan.pool = FakePool(report=report)
    agent.pool.report = KeyReport(1, answers=1, failures={N1: "no keyring"})
    answer = await client.get("/v1/operator/keyring")
    assert answer.status == 500
    assert answer.text == (
        "4 errors occurred:\n\t* WAN error: 1/1 nodes reported failure\n"
        "\t* n1.dc1: no keyring\n\t* dc1 (LAN) error: 1/1 nodes reported failure\n"
        "\t* n1: no keyring\n\n"
    )


async def test_error_lists_unresponsive_members(client: Client, agent: FakeAgent) -> None:
    agent.pool.report = KeyReport(3, answers=2, unanswered=(N2,))
    answer = await client.get("/v1/operator/keyring")
    assert answer.status == 500
    assert "2/3 nodes reported success" in answer.text
    assert "n2: no response" in answer.text


@pytest.mark.parametrize(
    ("method", "query", "body", "status", "text"),
    [
        ("GET", "?relay-factor=9", b"", 400, "Relay factor must be in range: [0, 5]"),
        ("GET", "?relay-factor=z", b"", 400, "Error parsing relay factor"),
        ("GET", "?local-only=zz", b"", 400, "Error parsing local-only"),
        ("POST", "?local-only=true", b'{"Key":""}', 400, "can only be set for list requests"),
        ("PUT", "", b"x", 400, "Request decode failed"),
        ("PUT", "", b'{"Key":"abc"}', 500, "base64"),
        ("PATCH", "", b"", 405, "not allowed"),
    ],
)
async def test_invalid_keyring_request_is_rejected(
    client: Client, agent: FakeAgent, method: str, query: str, body: bytes, status: int, text: str
) -> None:
    answer = await client.call(method, f"/v1/operator/keyring{query}", data=body)
    assert answer.status == status
    assert text in answer.text
    assert agent.pool.key_calls == []


async def test_key_too_large_for_a_query_returns_an_error(client: Client, agent: FakeAgent) -> None:
    agent.pool.failure = TooLargeError("query exceeds the limit of 1024 bytes")
    answer = await client.call("POST", "/v1/operator/keyring", json={"Key": KEY_TEXT})
    assert (answer.status, answer.text) == (500, "query exceeds the limit of 1024 bytes")


async def test_a_member_is_forced_to_leave(client: Client, agent: FakeAgent) -> None:
    assert (await client.put("/v1/agent/force-leave/n1")).status == 200
    assert (await client.put("/v1/agent/force-leave/n1?prune")).status == 200
    assert agent.pool.left == [("n1", False), ("n1", True)]
    answer = await client.put("/v1/agent/force-leave/nobody")
    assert (answer.status, answer.text) == (500, "agent: No node found with name 'nobody'")


async def test_a_server_is_forced_to_leave_both_pools(client: Client, agent: FakeAgent) -> None:
    agent.wan.pool = FakePool("n1.dc1")
    assert (await client.put("/v1/agent/force-leave/n1")).status == 200
    assert (agent.pool.left, agent.wan.pool.left) == ([("n1", False)], [("n1.dc1", False)])
    assert (await client.put("/v1/agent/force-leave/n1.dc1?prune")).status == 200
    assert (await client.put("/v1/agent/force-leave/n1?wan")).status == 200
    assert agent.pool.left == [("n1", False)]
    assert agent.wan.pool.left[1:] == [("n1.dc1", True), ("n1.dc1", False)]
    assert (await client.put("/v1/agent/force-leave/n2")).status == 500


async def test_force_leave_skips_a_wan_pool_that_has_not_started(
    client: Client, agent: FakeAgent
) -> None:
    agent.wan.pool = FakePool("n1.dc1")
    agent.wan.pool.is_started = False
    assert (await client.put("/v1/agent/force-leave/n1")).status == 200
    assert (agent.pool.left, agent.wan.pool.left) == ([("n1", False)], [])


async def test_keyring_list_has_wan_pool_before_lan_pool(client: Client, agent: FakeAgent) -> None:
    agent.wan.pool = FakePool(report=KeyReport(3, answers=3, keys_of={N1: ("a",)}))
    rings = (await client.get("/v1/operator/keyring")).json
    assert [(ring["WAN"], ring["NumNodes"]) for ring in rings] == [(True, 3), (False, 1)]
    rings = (await client.get("/v1/operator/keyring?local-only=1")).json
    assert [ring["WAN"] for ring in rings] == [False]


@pytest.mark.parametrize(
    ("has_own_key", "query", "changed"),
    [
        (False, "", {"wan", "lan"}),
        (True, "", {"lan"}),
        (True, "?wan", {"wan"}),
    ],
)
async def test_key_change_reaches_the_pools_that_use_the_key(
    client: Client, agent: FakeAgent, has_own_key: bool, query: str, changed: set[str]
) -> None:
    agent.wan.pool, agent.wan.has_own_key = FakePool(), has_own_key
    path = f"/v1/operator/keyring{query}"
    assert (await client.call("POST", path, json={"Key": KEY_TEXT})).status == 200
    calls = {"lan": agent.pool.key_calls, "wan": agent.wan.pool.key_calls}
    assert {name for name, pool_calls in calls.items() if pool_calls} == changed


async def test_log_is_streamed_until_the_client_disconnects() -> None:
    root = logging.getLogger()
    before = len(root.handlers)
    async with (
        asyncio.timeout(60),
        serving(FakeAgent()) as client,
        aiohttp.ClientSession() as session,
        session.get(f"{client.base}/v1/agent/monitor?loglevel=warn") as response,
    ):
        assert response.status == 200
        await until(lambda: len(root.handlers) > before)
        logging.getLogger("agent.x").warning("something is up")
        line = await response.content.readline()
        assert line.endswith(b"[WARN]  agent.x: something is up\n")
        response.close()
        await until(lambda: len(root.handlers) == before)


async def test_unknown_log_level_is_rejected(client: Client) -> None:
    answer = await client.get("/v1/agent/monitor?loglevel=bogus")
    assert (answer.status, answer.text) == (400, "Bad request: Unknown log level: bogus")


async def test_force_leave_of_a_live_member_has_a_note(client: Client) -> None:
    answer = await client.put("/v1/agent/force-leave/n1")
    assert "is listed as alive" in answer.headers["X-Svcmesh-Note"]
