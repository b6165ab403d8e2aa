"""`/v1/session`: the session lifecycle, fields and validation."""

import time
from dataclasses import replace
from uuid import RFC_4122, UUID

import pytest

from svcmesh.catalog.records import CheckRecord, NodeId
from svcmesh.catalog.replica.changes import OwnNode
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent, config


async def test_session_is_created_renewed_and_destroyed(client: Client, agent: FakeAgent) -> None:
    created = await client.put("/v1/session/create", json={"Name": "s", "TTL": "30s"})
    session_id = created.json["ID"]
    (shown,) = (await client.get(f"/v1/session/info/{session_id}")).json
    assert (shown["Node"], shown["NodeChecks"], shown["LockDelay"]) == (
        "n1", ["serfHealth"], 15_000_000_000,
    )  # fmt: skip
    assert (await client.put(f"/v1/kv/l?acquire={session_id}", data=b"")).json is True
    assert (await client.put(f"/v1/session/renew/{session_id}")).status == 200
    assert agent.store.renewed == [session_id]
    assert (await client.put(f"/v1/session/destroy/{session_id}")).json is True
    (entry,) = (await client.get("/v1/kv/l")).json
    assert "Session" not in entry
    assert (await client.put(f"/v1/session/renew/{session_id}")).status == 404


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"TTL": "9s"}, 500),
        ({"TTL": "25h"}, 500),
        ({"TTL": "soon"}, 500),
        ({"Behavior": "explode"}, 500),
        ({"Node": "nobody"}, 500),
        ({"Checks": ["nothing"]}, 500),
        ({"LockDelay": "soon"}, 400),
        ({"Name": 1}, 400),
        ({"NodeChecks": "serfHealth"}, 400),
        ([], 400),
        ({"Node": ""}, 500),
        ({"ID": 1}, 400),
        ({"ServiceChecks": True}, 400),
        ({"ServiceChecks": "web"}, 400),
        ({"ServiceChecks": ["web"]}, 400),
        ({"ServiceChecks": [{"ID": "nothing"}]}, 500),
        ({"LockDelay": 2**70}, 400),
    ],
)
async def test_invalid_session_is_rejected_as_in_consul(
    client: Client, agent: FakeAgent, body: object, status: int
) -> None:
    assert (await client.put("/v1/session/create", json=body)).status == status
    assert len(agent.store.state.sessions) == 0


@pytest.mark.parametrize(
    ("body", "bound", "older"),
    [
        ({}, ["serfHealth"], None),
        ({"NodeChecks": ["mem"]}, ["mem"], None),
        ({"NodeChecks": []}, [], None),
        ({"NodeChecks": None}, [], None),
        ({"Checks": []}, [], None),
        ({"Checks": None}, [], None),
        ({"Checks": ["mem"]}, ["serfHealth"], ["mem"]),
        ({"Checks": ["serfHealth"]}, ["serfHealth"], None),
        ({"Checks": ["mem", "serfHealth"]}, ["serfHealth"], ["mem", "serfHealth"]),
        ({"NodeChecks": ["mem"], "Checks": ["serfHealth"]}, ["mem"], None),
        ({"NodeChecks": ["mem"], "Checks": ["disk"]}, ["mem"], ["disk"]),
        ({"NodeChecks": ["mem"], "Checks": []}, [], None),
        ({"NodeChecks": [], "Checks": ["mem"]}, [], None),
    ],
)
async def test_node_checks_and_legacy_checks_fields_match_consul(
    client: Client, agent: FakeAgent, body: object, bound: list[str], older: list[str] | None
) -> None:
    for name in ("mem", "disk"):
        check = CheckRecord(id=name, name=name, status="passing")
        agent.change(OwnNode(NodeId(NODE_ID)), check)
    created = await client.put("/v1/session/create", json=body)
    (shown,) = (await client.get(f"/v1/session/info/{created.json['ID']}")).json
    assert (shown["NodeChecks"], shown.get("Checks")) == (bound, older)


@pytest.mark.parametrize(
    ("given", "delay_ns"),
    [("1m", 60 * 10**9), (5, 5 * 10**9), (1.9, 10**9), (999, 999 * 10**9), (1000, 1000), ([], 0)],
)
async def test_lock_delay_is_a_duration_string_seconds_or_nanoseconds(
    client: Client, given: object, delay_ns: int
) -> None:
    created = await client.put("/v1/session/create", json={"LockDelay": given})
    (shown,) = (await client.get(f"/v1/session/info/{created.json['ID']}")).json
    assert shown["LockDelay"] == delay_ns


async def test_session_body_is_optional_but_whitespace_is_invalid(client: Client) -> None:
    assert (await client.put("/v1/session/create")).status == 200
    answer = await client.put("/v1/session/create", data=b" ")
    assert (answer.status, answer.text) == (400, "Request decode failed: EOF")


async def test_minimum_ttl_is_configurable() -> None:
    async with serving(FakeAgent(config=replace(config(), session_ttl_min_s=20.0))) as client:
        assert (await client.put("/v1/session/create", json={"TTL": "20s"})).status == 200
        answer = await client.put("/v1/session/create", json={"TTL": "19s"})
        text = "Invalid Session TTL '19000000000', must be between [20s=24h0m0s]"
        assert (answer.status, answer.text) == (500, text)


@pytest.mark.parametrize("query", ["index=x", "wait=x", "ns=team"])
async def test_renew_with_invalid_options_is_rejected(
    client: Client, agent: FakeAgent, query: str
) -> None:
    session_id = (await client.put("/v1/session/create")).json["ID"]
    assert (await client.put(f"/v1/session/renew/{session_id}?{query}")).status == 400
    assert agent.store.renewed == []


async def test_session_id_encodes_its_creation_time(client: Client) -> None:
    before_ms = time.time_ns() // 1_000_000
    ids = [(await client.put("/v1/session/create")).json["ID"] for _ in range(2)]
    first, second = map(UUID, ids)
    assert (first.version, first.variant) == (7, RFC_4122)
    assert before_ms <= first.int >> 80 <= second.int >> 80 <= time.time_ns() // 1_000_000
    assert first != second
