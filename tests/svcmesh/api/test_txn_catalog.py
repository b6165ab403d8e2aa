"""`/v1/txn` with catalog operations: verbs, check-and-set, and mixing with KV operations."""

import base64
from typing import Any

import pytest

from svcmesh.store.results import NoLeaderError
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent

Operation = dict[str, Any]


def node(verb: str, name: str = "out", **more: object) -> Operation:
    return {"Node": {"Verb": verb, "Node": {"Node": name, **more}}}


def service(verb: str, name: str = "out", **more: object) -> Operation:
    return {"Service": {"Verb": verb, "Node": name, "Service": more}}


def check(verb: str, name: str = "out", **more: object) -> Operation:
    return {"Check": {"Verb": verb, "Check": {"Node": name, **more}}}


def key(verb: str, name: str, **more: object) -> Operation:
    value = base64.b64encode(b"v").decode()
    return {"KV": {"Verb": verb, "Key": name, "Value": value, **more}}


SET_ALL = [
    node("set", Address="10.0.0.1"),
    service("set", ID="w-1", Service="w", Tags=["a"], Port=5),
    check("set", CheckID="c", Name="c", Status="passing", ServiceID="w-1"),
]


async def commit(client: Client, *operations: Operation) -> list[dict[str, Any]]:
    answer = await client.put("/v1/txn", json=list(operations))
    assert answer.status == 200, answer.body
    results: list[dict[str, Any]] = answer.json["Results"]
    return results


async def failed_positions(client: Client, *operations: Operation) -> list[int]:
    answer = await client.put("/v1/txn", json=list(operations))
    assert answer.status == 409, answer.body
    assert answer.json["Results"] is None
    return [error["OpIndex"] for error in answer.json["Errors"]]


async def test_node_service_and_check_are_created_and_read_in_order(
    client: Client,
) -> None:
    created = await commit(client, *SET_ALL)
    assert [next(iter(result)) for result in created] == ["Node", "Service", "Check"]
    (entry,) = (await client.get("/v1/health/service/w?passing")).json
    assert entry["Checks"][0]["ServiceTags"] == ["a"]
    read = await client.put(
        "/v1/txn", json=[check("get", CheckID="c"), node("get"), service("get", ID="w-1")]
    )
    assert read.json["Results"] == [created[2], created[0], created[1]]
    assert read.headers["X-Consul-KnownLeader"] == "true"


async def test_check_type_is_empty_unless_given(client: Client) -> None:
    definition = {"HTTP": "http://a", "Interval": "5s"}
    put = check("set", CheckID="d", Name="d", Definition=definition)
    *_, created = await commit(client, *SET_ALL, put)
    assert created["Check"]["Type"] == ""
    put["Check"]["Check"]["Type"] = "http"
    (created,) = await commit(client, put)
    assert created["Check"]["Type"] == "http"


async def test_operations_see_the_effects_of_earlier_operations(client: Client) -> None:
    await commit(client, *SET_ALL)
    assert await failed_positions(client, node("delete"), service("set", Service="x")) == [1]
    assert await failed_positions(client, service("delete", Service="w", ID="w-1"), SET_ALL[2]) == [
        1
    ]
    assert len((await client.get("/v1/health/service/w")).json) == 1


async def test_records_that_have_not_arrived_are_deleted_too(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    deleted: list[tuple[str, str, str]] = []
    monkeypatch.setattr(agent.catalog, "delete_external", lambda *key: deleted.append(key))
    await commit(
        client, check("delete", CheckID="c"), service("delete", ID="s", Service="s"), node("delete")
    )
    assert deleted == [("out", "c", "c"), ("out", "s", "s"), ("out", "n", "")]


async def test_deleting_a_node_removes_its_services_and_checks(client: Client) -> None:
    await commit(client, *SET_ALL)
    assert await commit(client, node("delete")) == []
    assert (await client.get("/v1/catalog/service/w")).json == []
    assert (await client.get("/v1/catalog/node/out")).json is None
    assert await commit(client, node("delete"), check("delete", CheckID="c")) == []


@pytest.mark.parametrize(
    ("operation", "kind"),
    [
        (node("cas", Address="10.0.0.2"), "Node"),
        (service("cas", ID="w-1", Service="w"), "Service"),
        (check("cas", CheckID="c", Status="critical"), "Check"),
        (node("delete-cas"), "Node"),
        (service("delete-cas", ID="w-1", Service="w"), "Service"),
        (check("delete-cas", CheckID="c"), "Check"),
    ],
)
async def test_check_and_set_requires_the_current_index(
    client: Client, operation: Operation, kind: str
) -> None:
    created = {next(iter(result)): result for result in await commit(client, *SET_ALL)}
    right = created[kind][kind]["ModifyIndex"]
    body = operation[kind][kind]
    for wrong in (0, right - 1, right + 1):
        stale = {kind: {**operation[kind], kind: {**body, "ModifyIndex": wrong}}}
        assert await failed_positions(client, stale) == [0]
    fresh = {kind: {**operation[kind], kind: {**body, "ModifyIndex": right}}}
    await commit(client, fresh)
    # A repeat fails, because the record has now been modified or deleted.
    assert await failed_positions(client, fresh) == [0]


async def test_cas_index_zero_requires_a_missing_record(client: Client) -> None:
    new = node("cas", Address="10.0.0.1", ModifyIndex=0)
    await commit(client, new)
    assert await failed_positions(client, new) == [0]


@pytest.mark.parametrize(
    "operation",
    [
        node("set", ""),
        node("bogus"),
        node("get", "nobody"),
        node("set", "n1", Address="10.0.0.1"),
        service("set", "nobody", Service="w"),
        service("set", ID="w-1"),
        service("get", ID="none"),
        service("delete", ID="w-1"),
        check("set", CheckID="c", ServiceID="none"),
        check("set"),
        check("set", "nobody", CheckID="c"),
        check("get", CheckID="none"),
    ],
)
async def test_failed_operation_is_reported_and_nothing_changes(
    client: Client, agent: FakeAgent, operation: Operation
) -> None:
    await commit(client, node("set", Address="10.0.0.1"))
    before = (await client.get("/v1/catalog/nodes")).json
    assert await failed_positions(client, key("set", "a"), node("set", "more"), operation) == [2]
    assert len(agent.store.state.keys) == 0
    assert (await client.get("/v1/catalog/nodes")).json == before


async def test_failed_kv_operation_leaves_the_catalog_unchanged(client: Client) -> None:
    stale = key("cas", "a", Index=99)
    assert await failed_positions(client, SET_ALL[0], key("set", "b"), stale) == [2]
    assert (await client.get("/v1/catalog/node/out")).json is None


async def test_kv_and_catalog_results_are_in_operation_order(client: Client) -> None:
    await commit(client, key("set", "t/1"), key("set", "t/2"))
    results = await commit(
        client, key("set", "a"), SET_ALL[0], key("get-tree", "t/"), SET_ALL[1], key("delete", "a")
    )
    names = [(kind, record.get("Key")) for result in results for kind, record in result.items()]
    assert names == [
        ("KV", "a"), ("Node", None), ("KV", "t/1"), ("KV", "t/2"), ("Service", None),
    ]  # fmt: skip
    two = [key("get-tree", "t/"), key("get-tree", "a"), SET_ALL[0]]
    assert (await client.put("/v1/txn", json=two)).status == 400


async def test_catalog_only_transaction_needs_no_leader(client: Client, agent: FakeAgent) -> None:
    agent.store.failure = NoLeaderError()
    await commit(client, *SET_ALL)
    assert (await client.put("/v1/txn", json=[*SET_ALL, key("set", "a")])).status == 500


@pytest.mark.parametrize(
    "operation",
    [
        node("set", Address="10.0.0.1", Foo=1),
        node("set", Address=5),
        service("set", Service="w", Kind="connect-proxy"),
        check("get", CheckID=7),
        {"Node": "out"},
        {"Session": {"Verb": "delete"}},
    ],
)
async def test_undecodable_operation_returns_400(client: Client, operation: Operation) -> None:
    assert (await client.put("/v1/txn", json=[operation])).status == 400


async def test_a_check_may_be_deleted_by_its_name_but_not_read(client: Client) -> None:
    await commit(client, *SET_ALL)
    assert await failed_positions(client, check("get", Name="c")) == [0]
    await commit(client, check("delete", Name="c"))
    assert (await client.get("/v1/health/node/out")).json == []


async def test_node_id_belongs_to_one_node_until_that_node_is_deleted(client):
    node_id = "aaaaaaaa-2222-3333-4444-555555555555"
    old, new = (node("set", name, ID=node_id, Address="10.0.0.1") for name in ("old", "new"))
    assert await failed_positions(client, old, new) == [1]
    await commit(client, old, old, node("set", "without-id"), node("set", "also-without"))
    assert await failed_positions(client, new) == [0]
    await commit(client, node("delete", "old"), new)
    nodes = (await client.get("/v1/catalog/nodes")).json
    assert [one["Node"] for one in nodes if one["ID"] == node_id] == ["new"]
