"""`/v1/catalog/register` and `/v1/catalog/deregister`: external nodes."""

import orjson
import pytest

from svcmesh.catalog.records import CheckRecord, Kind, Locality, NodeId, NodeRecord
from svcmesh.catalog.replica.changes import ExternalNode, NodeHealthChanged
from svcmesh.errors import NameReservedError
from tests.svcmesh.api.catalogs import with_externals
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent


async def test_registering_an_external_node_with_service_and_check_shows_all_three(
    client: Client,
) -> None:
    body = {
        "Node": "Ext",
        "Address": "10.1.0.1",
        "NodeMeta": {"rack": "r1"},
        "Service": {"Service": "db", "Tags": ["master"], "Port": 5432},
        "Check": {
            "Name": "alive",
            "ServiceID": "db",
            "Status": "passing",
            "Definition": {"TCP": "10.1.0.1:5432", "Interval": "5000ms", "Timeout": "1s"},
        },
    }
    answer = await client.put("/v1/catalog/register", body)
    assert (answer.status, answer.body) == (200, b"true")
    (row,) = (await client.get("/v1/health/service/db")).json
    assert row["Node"]["Meta"] == {"rack": "r1"}
    assert row["Node"]["Datacenter"] == "dc1"
    assert row["Service"]["ID"] == "db"
    (check,) = row["Checks"]
    assert check["Node"] == "Ext"
    assert (check["CheckID"], check["ServiceName"], check["ServiceTags"], check["Type"]) == (
        "alive",
        "db",
        ["master"],
        "tcp",
    )
    assert check["Definition"] == {
        "Interval": "5s",
        "Timeout": "1s",
        "TCP": "10.1.0.1:5432",
    }


async def test_registering_a_known_node_id_under_a_new_name_renames_the_node(
    client: Client, agent: FakeAgent
) -> None:
    node_id = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"
    body = {"Node": "Old", "Address": "1.1.1.1", "ID": node_id, "Service": {"Service": "s"}}
    await client.put("/v1/catalog/register", {**body, "Check": {"Name": "c"}})
    body = {"Node": "new", "Address": "1.1.1.2", "ID": node_id.upper()}
    assert (await client.put("/v1/catalog/register", body)).json is True
    names = [node["Node"] for node in (await client.get("/v1/catalog/nodes")).json]
    assert names == ["n1", "new"]
    assert (await client.get("/v1/catalog/service/s")).json == []
    assert agent.view.external_node("old") is None


async def test_check_id_of_another_service_cannot_be_reused(client: Client) -> None:
    body = {"Node": "ext", "Address": "10.1.0.1"}
    for name, status in (("orders", 200), ("orders", 200), ("invoices", 500)):
        check = {"CheckID": "health", "Name": "health", "ServiceID": name}
        body |= {"Service": {"Service": name}, "Check": check}
        answer = await client.put("/v1/catalog/register", body)
        assert answer.status == status
    assert answer.text.endswith('is taken by a check of service "orders"')


async def test_skip_node_update_applies_only_to_existing_nodes(client: Client) -> None:
    for address in ("1.1.1.1", "2.2.2.2"):
        body = {"Node": "e", "Address": address, "SkipNodeUpdate": True}
        assert (await client.put("/v1/catalog/register", body)).json is True
        node = (await client.get("/v1/catalog/node/e")).json["Node"]
        assert node["Address"] == "1.1.1.1"


@pytest.mark.parametrize("skips", [False, True])
async def test_skip_node_update_does_not_replace_a_node_that_has_not_arrived(
    client: Client, agent: FakeAgent, skips: bool
) -> None:
    body = {"Node": "e", "Address": "1.1.1.1", "SkipNodeUpdate": skips, "Service": {"Service": "s"}}
    assert (await client.put("/v1/catalog/register", body)).json is True
    assert [record.name for record in agent.catalog.amended] == ["e"] * skips
    assert len((await client.get("/v1/catalog/service/s")).json) == 1


async def test_deregistering_a_service_removes_its_checks() -> None:
    agent = with_externals("e1")
    async with serving(agent) as client:
        check = CheckRecord(id="c", name="c", status="critical", service_id="db")
        agent.change(ExternalNode("e1"), check)
        answer = await client.put("/v1/catalog/deregister", {"Node": "e1", "ServiceID": "db"})
        assert (answer.status, answer.body) == (200, b"true")
        assert (await client.get("/v1/catalog/node/e1")).json["Services"] == {}
        assert (await client.get("/v1/health/node/e1")).json == []


async def test_deregistering_a_check_leaves_its_service() -> None:
    agent = with_externals("e1")
    async with serving(agent) as client:
        agent.change(ExternalNode("e1"), CheckRecord(id="c", name="c", status="critical"))
        await client.put("/v1/catalog/deregister", {"Node": "e1", "CheckID": "c"})
        assert (await client.get("/v1/health/node/e1")).json == []
        assert len((await client.get("/v1/catalog/service/db")).json) == 1


@pytest.mark.parametrize(
    ("fields", "key"),
    [
        ({}, (Kind.NODE, "")),
        ({"ServiceID": "s"}, (Kind.SERVICE, "s")),
        ({"CheckID": "c"}, (Kind.CHECK, "c")),
    ],
)
async def test_record_not_yet_replicated_locally_can_be_deregistered(
    client: Client,
    agent: FakeAgent,
    monkeypatch: pytest.MonkeyPatch,
    fields: dict[str, str],
    key: tuple[Kind, str],
) -> None:
    gone: list[tuple[str, Kind, str]] = []
    monkeypatch.setattr(agent.catalog, "delete_external", lambda *args: gone.append(args))
    answer = await client.put("/v1/catalog/deregister", {"Node": "e", **fields})
    assert (answer.json, gone) == (True, [("e", *key)])


async def test_deregistering_a_node_removes_all_its_records() -> None:
    agent = with_externals("e1")
    async with serving(agent) as client:
        assert (await client.put("/v1/catalog/deregister", {"Node": "E1"})).body == b"true"
        assert agent.view.external_node("e1") is None
        assert (await client.put("/v1/catalog/deregister", {"Node": "e1"})).body == b"true"


@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        ("register", {"Node": "e"}, 500, "Must provide address if SkipNodeUpdate is not set"),
        ("register", {"Address": "1.1.1.1"}, 500, "Must provide node"),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Checks": [{"CheckID": "c"}] * 257},
            500,
            "Checks: at most 256 may be given, got 257",
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Service": {"ID": "x"}},
            500,
            "Must provide service name with ID",
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "ID": "zz"},
            500,
            "Bad node ID: uuid string is wrong length",
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Bogus": 1},
            400,
            'Request decode failed: json: unknown field "Bogus"',
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Check": {"Name": "a", "ServiceID": "no"}},
            500,
            'failed inserting check: Missing service registration on node "e"',
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Checks": [{"Name": "b", "Node": "other"}]},
            500,
            'check node "other" does not match node "e"',
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Datacenter": "nowhere"},
            500,
            "No path to datacenter",
        ),
        (
            "register",
            {"Node": "e", "Address": "1.1.1.1", "Service": {"Service": "x", "Port": "80"}},
            400,
            "Request decode failed: json: cannot unmarshal string into Go struct field "
            ".Service.Port of type int",
        ),
        ("deregister", {}, 500, "Must provide node"),
        ("deregister", {"Node": "e", "Datacenter": "nowhere"}, 500, "No path to datacenter"),
        (
            "deregister",
            {"Node": "e", "Bogus": "y"},
            400,
            'Request decode failed: json: unknown field "Bogus"',
        ),
        (
            "deregister",
            [],
            400,
            "Request decode failed: json: cannot unmarshal array into Go value of type struct",
        ),
    ],
)
async def test_invalid_registration_is_rejected(
    client: Client, agent: FakeAgent, path: str, body: object, status: int, text: str
) -> None:
    before = agent.view.index
    answer = await client.put(f"/v1/catalog/{path}", data=orjson.dumps(body))
    assert (answer.status, answer.text) == (status, text)
    assert agent.view.index == before


@pytest.mark.parametrize(
    ("given", "weights"),
    [({}, (1, 1)), ({"Passing": 0, "Warning": 5}, (1, 1)), ({"Passing": 3}, (3, 0))],
)
async def test_external_instance_has_a_positive_passing_weight(
    client: Client, given: dict[str, int], weights: tuple[int, int]
) -> None:
    service = {"Service": "db", "Weights": given}
    body = {"Node": "e1", "Address": "10.0.0.1", "Service": service}
    await client.put("/v1/catalog/register", body)
    (row,) = (await client.get("/v1/catalog/service/db")).json
    assert row["ServiceWeights"] == {"Passing": weights[0], "Warning": weights[1]}


@pytest.mark.parametrize(
    "service",
    [
        {"Port": 65536},
        {"TaggedAddresses": {"lan": {"Address": "10.0.0.1", "Port": -1}}},
        {"Weights": {"Passing": 1, "Warning": 70000}},
        {"Tags": ["t" * 100] * 700},
    ],
)
async def test_service_that_cannot_be_replicated_is_rejected(
    client: Client, service: dict[str, object]
) -> None:
    body = {"Node": "e1", "Address": "10.0.0.1", "Service": {"Service": "db", **service}}
    assert (await client.put("/v1/catalog/register", body)).status == 500
    assert (await client.get("/v1/catalog/service/db")).json == []


@pytest.mark.parametrize("path", ["register", "deregister"])
async def test_catalog_write_to_a_node_with_an_agent_is_rejected(client: Client, path: str) -> None:
    answer = await client.put(f"/v1/catalog/{path}", {"Node": "N1", "Address": "1.1.1.1"})
    assert (answer.status, answer.text) == (
        500,
        f"Node name N1 is reserved by node {NODE_ID} with name n1 (127.0.0.9): "
        "use the API of its agent",
    )


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({}, 200),
        ({"ID": NODE_ID, "Datacenter": "dc1", "Locality": {"Region": "eu"}}, 200),
        ({"NodeMeta": {"rack": "r1"}, "TaggedAddresses": {"wan": "192.0.2.1"}}, 200),
        ({"Address": "", "SkipNodeUpdate": True}, 200),
        ({"Address": "127.0.0.10"}, 500),
        ({"ID": "99999999-9999-4999-8999-999999999999"}, 500),
        ({"NodeMeta": {"rack": "r2"}}, 500),
        ({"NodeMeta": {"row": "r1"}}, 500),
        ({"TaggedAddresses": {"wan": "192.0.2.2"}}, 500),
        ({"Locality": {"Region": "us"}}, 500),
        ({"Service": {"Service": "db"}}, 500),
        ({"Check": {"Name": "disk"}}, 500),
    ],
)
async def test_registration_of_an_agents_node_is_accepted_only_if_it_changes_nothing(
    client: Client, agent: FakeAgent, fields: dict[str, object], status: int
) -> None:
    node = agent.view.node("n1")
    tagged, meta = {"lan": "127.0.0.9", "wan": "192.0.2.1"}, {"rack": "r1", "os": "linux"}
    record = NodeRecord("n1", "127.0.0.9", "dc1", tagged, meta, locality=Locality("eu"))
    agent.change(node.owner, record)
    index, body = agent.view.index, {"Node": "n1", "Address": "127.0.0.9", **fields}
    assert (await client.put("/v1/catalog/register", body)).status == status
    assert (agent.view.index, agent.view.external_node("n1")) == (index, None)


async def test_a_node_whose_agent_has_failed_can_be_removed(
    client: Client, agent: FakeAgent
) -> None:
    agent.view.apply(NodeHealthChanged(NodeId(NODE_ID), is_alive=False))
    assert (
        await client.put("/v1/catalog/deregister", {"Node": "N1", "ServiceID": "a"})
    ).status == 500
    assert agent.pool.left == []
    assert (await client.put("/v1/catalog/deregister", {"Node": "N1"})).json is True
    assert agent.pool.left == [("n1", True)]


async def test_checks_are_sorted_by_id_not_registration_order(client: Client) -> None:
    checks = [
        {"CheckID": name, "ServiceID": service, "Status": "passing"}
        for name, service in (("z", ""), ("a", ""), ("y", "s"), ("B", "s"))
    ]
    body = {"Node": "e", "Address": "a", "Service": {"Service": "s"}, "Checks": checks}
    await client.put("/v1/catalog/register", body)
    (found,) = (await client.get("/v1/health/service/s")).json
    assert [check["CheckID"] for check in found["Checks"]] == ["a", "z", "B", "y"]


@pytest.mark.parametrize(
    ("definition", "shown"),
    [
        ({"Interval": 5_000_000_000, "HTTP": "http://a"}, {"Interval": "5s", "HTTP": "http://a"}),
        ({"IntervalDuration": "5s", "TCP": "a:1"}, {"Interval": "5s", "TCP": "a:1"}),
        ({"Interval": "0s", "Header": {}}, {}),
        (
            {"HTTP": "http://a", "Header": {"X": ["1", "2"]}, "TLSSkipVerify": True},
            {"HTTP": "http://a", "TLSSkipVerify": True, "Header": {"X": ["1", "2"]}},
        ),
    ],
)
async def test_a_check_definition_is_shown_without_its_empty_fields(
    client: Client, definition: object, shown: object
) -> None:
    check = {"Name": "c", "Definition": definition}
    await client.put("/v1/catalog/register", {"Node": "e", "Address": "a", "Check": check})
    (found,) = (await client.get("/v1/health/node/e")).json
    assert found["Definition"] == shown


async def test_an_external_node_cannot_take_the_id_of_an_agent(client: Client) -> None:
    body = {"Node": "e", "Address": "1.1.1.1", "ID": NODE_ID}
    answer = await client.put("/v1/catalog/register", body)
    assert (answer.status, "is reserved" in answer.text) == (500, True)


async def test_registration_reports_the_agents_node_name_conflict(
    client: Client, agent: FakeAgent
) -> None:
    agent.failure = NameReservedError("n1", "other")
    answer = await client.put("/v1/catalog/register", {"Node": "e", "Address": "1.1.1.1"})
    assert (answer.status, answer.text) == (500, 'node name "n1" is reserved by node other')


async def test_oversized_node_record_is_rejected(client: Client) -> None:
    body = {"Node": "e", "Address": "1.1.1.1", "NodeMeta": {"k": "v" * 70_000}}
    assert (await client.put("/v1/catalog/register", body)).status == 500


async def test_last_duplicate_check_wins_and_check_field_is_applied_last(
    client: Client,
) -> None:
    body = {
        "Node": "e", "Address": "10.0.0.1",
        "Check": {"CheckID": "c", "Name": "single"},
        "Checks": [{"CheckID": "c", "Name": "first"}, {"CheckID": "d", "Name": "second"}],
    }  # fmt: skip
    assert (await client.put("/v1/catalog/register", json=body)).status == 200
    checks = (await client.get("/v1/health/node/e")).json
    assert {check["CheckID"]: check["Name"] for check in checks} == {
        "c": "single", "d": "second",
    }  # fmt: skip


async def test_check_node_name_may_differ_in_case(client: Client) -> None:
    body = {"Node": "e", "Address": "10.0.0.1", "Check": {"CheckID": "c", "Node": "E"}}
    assert (await client.put("/v1/catalog/register", json=body)).json is True
    checks = (await client.get("/v1/health/node/e")).json
    assert [(check["Node"], check["CheckID"]) for check in checks] == [("e", "c")]


async def test_records_written_by_one_request_share_one_index(
    client: Client, agent: FakeAgent
) -> None:
    index = agent.view.index
    body = {
        "Node": "ext",
        "Address": "10.1.0.1",
        "Service": {"Service": "db"},
        "Checks": [{"Name": "a", "Status": "passing"}, {"Name": "b", "ServiceID": "db"}],
    }
    assert (await client.put("/v1/catalog/register", body)).status == 200
    assert agent.view.index == index + 1
    (row,) = (await client.get("/v1/health/service/db")).json
    indexes = {row[part]["CreateIndex"] for part in ("Node", "Service")}
    assert indexes | {check["ModifyIndex"] for check in row["Checks"]} == {index + 1}
    node = {"Verb": "set", "Node": {"Node": "other", "Address": "10.1.0.2"}}
    service = {"Verb": "set", "Node": "other", "Service": {"Service": "db"}}
    answer = await client.put("/v1/txn", [{"Node": node}, {"Service": service}])
    assert answer.status == 200, answer.text
    assert agent.view.index == index + 2
    assert (await client.put("/v1/catalog/deregister", {"Node": "ext"})).status == 200
    assert agent.view.index == index + 3


async def test_an_agents_service_and_its_checks_have_one_index(
    client: Client, agent: FakeAgent
) -> None:
    await client.get("/v1/agent/services")
    index = agent.view.index
    body = {"Name": "web", "Checks": [{"TTL": "10s"}, {"TTL": "20s"}]}
    assert (await client.put("/v1/agent/service/register", body)).status == 200
    assert agent.view.index == index + 1


@pytest.mark.parametrize("ttl_ns", [2**70, -(2**70), 1e300])
async def test_out_of_range_check_ttl_is_rejected(
    client: Client, agent: FakeAgent, ttl_ns: float
) -> None:
    check = {"Name": "c", "Definition": {"TTL": ttl_ns}}
    answer = await client.put("/v1/catalog/register", {"Node": "e", "Address": "a", "Check": check})
    assert answer.status == 400
    assert answer.text.startswith("Definition.TTL: expected a duration")
    assert agent.view.node("e") is None
