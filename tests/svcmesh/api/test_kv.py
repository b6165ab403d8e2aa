"""`/v1/kv` and `/v1/txn`: parameters, responses and errors, using the real state machine."""

import base64
import gzip
from dataclasses import replace
from typing import Any

import pytest

from svcmesh.api.components import Call
from svcmesh.api.kv import SHARED_BYTES_MIN
from svcmesh.net.http.responses import encode_json_body
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.store.results import ConsistencyMode, NoLeaderError
from svcmesh.store.state import keys
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def test_a_key_is_written_read_and_deleted(client: Client) -> None:
    assert (await client.put("/v1/kv/a/b?flags=7", data=b"x")).json is True
    answer = await client.get("/v1/kv/a/b")
    (entry,) = answer.json
    assert entry == {
        "LockIndex": 0, "Key": "a/b", "Flags": 7, "Value": b64("x"),
        "CreateIndex": 1, "ModifyIndex": 1,
    }  # fmt: skip
    assert answer.index == 1
    assert (await client.call("DELETE", "/v1/kv/a/b")).json is True
    gone = await client.get("/v1/kv/a/b")
    assert (gone.status, gone.body, gone.index) == (404, b"", 2)


@pytest.mark.parametrize(
    ("keys_count", "value_bytes", "made"), [(3, 10, 2), (3, SHARED_BYTES_MIN, 1), (60, 10, 1)]
)
async def test_large_response_is_encoded_once_for_all_clients(
    client: Client, monkeypatch: pytest.MonkeyPatch, keys_count: int, value_bytes: int, made: int
) -> None:
    encoded: list[object] = []

    async def record_and_encode(call: Call, value: object, *more: Any) -> object:
        encoded.append(value)
        return await encode_json_body(call, value, *more)

    for module in ("svcmesh.api.kv", "svcmesh.net.http.responses"):
        monkeypatch.setattr(f"{module}.encode_json_body", record_and_encode)
    for number in range(keys_count):
        await client.put(f"/v1/kv/t/{number}", data=b"v" * value_bytes)
    first, second = [await client.get("/v1/kv/t/?recurse") for _ in range(2)]
    assert first.body == second.body
    assert len(encoded) == made
    await client.put("/v1/kv/t/0", data=b"new")
    assert (await client.get("/v1/kv/t/?recurse")).json[0]["Value"] == b64("new")


async def test_non_utf8_key_names_are_rendered_as_in_go(client: Client) -> None:
    """The expected values are those of Consul 1.8.7."""
    for name in ("a%ff/x", "a%fe/x", "a%ef%bf%bd/x"):
        assert (await client.put(f"/v1/kv/{name}", data=name.encode())).json is True
    for name in ("a%ff/x", "a%FE/x", "a%ef%bf%bd/x"):
        assert (await client.get(f"/v1/kv/{name}?raw")).body == name.lower().encode()
        assert (await client.get(f"/v1/kv/{name}")).json[0]["Key"] == "a\ufffd/x"
    assert (await client.get("/v1/kv/a%e2%82?recurse")).status == 404
    assert (await client.get("/v1/kv/?keys&separator=/")).json == ["a\ufffd/"] * 3
    assert (await client.get("/v1/kv/?keys&separator=%ff")).json == [
        "a\ufffd/x",
        "a\ufffd",
        "a\ufffd/x",
    ]
    get = [{"KV": {"Verb": "get", "Key": "a\udcff/x"}}]  # JSON decoding replaces the invalid byte
    found = (await client.put("/v1/txn", json=get)).json["Results"]
    assert found[0]["KV"]["Value"] == b64("a%ef%bf%bd/x")
    await client.call("DELETE", "/v1/kv/a%ff?recurse")
    assert [(await client.get(f"/v1/kv/a{byte}/x")).status for byte in ("%ff", "%fe")] == [404, 200]


async def test_exact_parameter_distinguishes_non_utf8_key_names(client: Client) -> None:
    for name in ("caf%e9", "caf%c3%a9", "caf%ef%bf%bd"):
        await client.put(f"/v1/kv/{name}", data=b"x")
    names = ["café", "caf\udce9", "caf\ufffd"]
    for pretty in ("", "&pretty"):
        assert (await client.get(f"/v1/kv/?keys&exact{pretty}")).json == names
        tree = (await client.get(f"/v1/kv/?recurse&exact{pretty}")).json
        assert [entry["Key"] for entry in tree] == names


async def test_raw_value_has_headers_that_prevent_browser_execution(client: Client) -> None:
    await client.put("/v1/kv/a", data=b"<script>")
    answer = await client.get("/v1/kv/a?raw")
    assert answer.body == b"<script>"
    assert answer.headers["Content-Type"] == "text/plain"
    assert answer.headers["X-Content-Type-Options"] == "nosniff"
    assert answer.headers["Content-Security-Policy"] == "sandbox"


async def test_trees_keys_and_separators(client: Client) -> None:
    for key in ("a/1", "a/2/x", "a/2/y", "b"):
        await client.put(f"/v1/kv/{key}", data=b"")
    assert (await client.get("/v1/kv/a/?keys&separator=/")).json == ["a/1", "a/2/"]
    assert (await client.get("/v1/kv/a/?keys&seperator=/")).json == ["a/1", "a/2/"]
    tree = await client.get("/v1/kv/a/2/?recurse")
    assert [entry["Key"] for entry in tree.json] == ["a/2/x", "a/2/y"]
    assert (await client.get("/v1/kv/c?recurse")).status == 404
    await client.call("DELETE", "/v1/kv/a/2?recurse")
    assert (await client.get("/v1/kv/?keys")).json == ["a/1", "b"]


async def test_changes_are_followed_without_a_gap(client: Client, agent: FakeAgent) -> None:
    await client.put("/v1/kv/b", data=b"w")
    start = (await client.get("/v1/kv/a/?changes&recurse")).index
    for key, value in (("a/1", b"x"), ("b", b"y"), ("a/1", b"z")):
        await client.put(f"/v1/kv/{key}", data=value)
    await client.call("DELETE", "/v1/kv/a/1")
    answer = await client.get(f"/v1/kv/a/?changes&recurse&index={start}")
    assert [(c["Deleted"], c.get("Value")) for c in answer.json] == [
        (False, "eA=="), (False, "eg=="), (True, None),
    ]  # fmt: skip
    assert answer.index == answer.json[-1]["Index"]
    waited = await client.get(f"/v1/kv/a/?changes&recurse&index={answer.index}&wait=10ms")
    assert (waited.json, waited.index) == ([], answer.index)


async def test_follower_starts_from_the_index_of_changes_even_if_its_prefix_is_older(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keys, "HISTORY_CHANGES_MAX", 1)
    for key in ("a/1", "b", "b"):
        await client.put(f"/v1/kv/{key}", data=b"x")
    start = (await client.get("/v1/kv/a/?recurse&changes")).index
    await client.put("/v1/kv/a/2", data=b"x")
    state = await client.get(f"/v1/kv/a/?recurse&revision={start}")
    changes = await client.get(f"/v1/kv/a/?recurse&changes&index={start}")
    assert [[row["Key"] for row in one.json] for one in (state, changes)] == [["a/1"], ["a/2"]]


async def test_compacted_history_returns_410(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keys, "HISTORY_CHANGES_MAX", 1)
    for value in (b"x", b"y", b"z"):
        await client.put("/v1/kv/a", data=value)
    for query in ("changes&index=1", "revision=1"):
        answer = await client.get(f"/v1/kv/a?{query}")
        assert answer.status == 410
        assert answer.text == "index 1 has been compacted: history begins at 2"


async def test_index_beyond_the_store_returns_410(client: Client) -> None:
    await client.put("/v1/kv/a", data=b"x")
    index = int((await client.get("/v1/kv/a?changes")).headers["X-Consul-Index"])
    for query in ("changes&wait=1ms&index", "revision"):
        assert (await client.get(f"/v1/kv/a?{query}={index}")).status == 200
        answer = await client.get(f"/v1/kv/a?{query}={index + 1}")
        assert answer.status == 410
        assert "beyond this store's history" in answer.text


async def test_follower_can_start_on_an_empty_store(client: Client) -> None:
    index = (await client.get("/v1/kv/?recurse&changes")).headers["X-Consul-Index"]
    assert (await client.get(f"/v1/kv/?recurse&revision={index}")).status == 404
    assert (await client.get(f"/v1/kv/?recurse&changes&wait=1ms&index={index}")).json == []


async def test_an_earlier_revision_is_read(client: Client) -> None:
    await client.put("/v1/kv/a", data=b"old")
    await client.put("/v1/kv/a", data=b"new")
    assert (await client.get("/v1/kv/a?revision=1&raw")).body == b"old"
    assert (await client.get("/v1/kv/a?raw")).body == b"new"


async def test_sequence_numbers_the_keys_of_a_prefix(client: Client) -> None:
    created = [(await client.put("/v1/kv/q/?sequence", data=b"x")).json for _ in range(2)]
    assert created == ["q/0000000000", "q/0000000001"]


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/v1/kv/", 400),
        ("PUT", "/v1/kv/", 400),
        ("DELETE", "/v1/kv/", 400),
        ("PUT", "/v1/kv/a?flags=x", 500),
        ("PUT", "/v1/kv/a?cas=x", 500),
        ("PUT", "/v1/kv/a?cas=1&acquire=s", 400),
        ("PUT", "/v1/kv/a?acquire=nobody", 500),
        ("DELETE", "/v1/kv/a?recurse&cas=1", 400),
        ("PUT", "/v1/kv/a?dc=elsewhere", 500),
        ("GET", "/v1/kv/a?index=x", 400),
        ("GET", "/v1/kv/a?stale&consistent", 400),
    ],
)
async def test_invalid_kv_request_is_rejected(
    client: Client, agent: FakeAgent, method: str, path: str, status: int
) -> None:
    assert (await client.call(method, path)).status == status
    assert len(agent.store.state.keys) == 0


async def test_repeated_read_reflects_changes_and_requires_a_leader(
    client: Client, agent: FakeAgent
) -> None:
    await client.put("/v1/kv/a", data=b"1")
    first = await client.get("/v1/kv/a")
    assert (await client.get("/v1/kv/a")).body == first.body
    await agent.store.write_key("a", b"2")
    assert (await client.get("/v1/kv/a")).json[0]["Value"] == b64("2")
    await client.call("DELETE", "/v1/kv/a")
    assert (await client.get("/v1/kv/a")).status == 404
    await agent.store.write_key("a", b"3")
    assert (await client.get("/v1/kv/a")).status == 200
    agent.store.failure = NoLeaderError()
    refused = await client.get("/v1/kv/a")
    assert (refused.status, refused.text) == (500, "No cluster leader")


@pytest.mark.parametrize(
    ("query", "mode"),
    [
        ("?pretty", ConsistencyMode.DEFAULT),
        ("?stale", ConsistencyMode.STALE),
        ("?consistent", ConsistencyMode.CONSISTENT),
    ],
)
async def test_read_uses_the_requested_consistency_mode(
    client: Client, agent: FakeAgent, query: str, mode: ConsistencyMode
) -> None:
    await client.get(f"/v1/kv/a{query}")
    assert agent.store.modes == [mode]


@pytest.mark.parametrize(
    ("failure", "text"),
    [
        (NoLeaderError(), "No cluster leader"),
        (OutcomeUnknownError("it may have happened"), "it may have happened"),
    ],
)
async def test_store_failure_is_a_server_error(
    client: Client, agent: FakeAgent, failure: Exception, text: str
) -> None:
    agent.store.failure = failure
    answer = await client.put("/v1/kv/a", data=b"x")
    assert (answer.status, answer.text) == (500, text)


async def test_a_transaction_is_all_or_nothing(client: Client) -> None:
    def set_(key: str, value: str) -> dict[str, object]:
        return {"KV": {"Verb": "set", "Key": key, "Value": b64(value)}}

    good = await client.put("/v1/txn", json=[set_("a", "1"), set_("b", "2")])
    assert [result["KV"]["Key"] for result in good.json["Results"]] == ["a", "b"]
    stale = {"KV": {"Verb": "cas", "Key": "a", "Value": b64("3"), "Index": 99}}
    bad = await client.put("/v1/txn", json=[set_("c", "1"), stale])
    assert bad.status == 409
    assert [error["OpIndex"] for error in bad.json["Errors"]] == [1]
    assert (await client.get("/v1/kv/?keys")).json == ["a", "b"]
    read = await client.put("/v1/txn", json=[{"KV": {"Verb": "get", "Key": "a"}}])
    assert read.json["Results"][0]["KV"]["Value"] == b64("1")
    assert read.json["KnownLeader"] is True


async def test_get_or_empty_gives_an_entry_for_every_key(client: Client, agent: FakeAgent) -> None:
    def operation(verb: str, key: str, value: str = "") -> dict[str, object]:
        return {"KV": {"Verb": verb, "Key": key, "Value": b64(value), "Flags": 7}}

    await client.put("/v1/kv/app/a", data=b"1")
    wanted = [operation("get-or-empty", key) for key in ("app/a", "none", "app/b")]
    for operations, value in (
        ([*wanted, operation("get-tree", "app/")], None),
        # As with any operation, earlier operations in the transaction are visible.
        ([operation("set", "app/b", "2"), *wanted, operation("delete", "x")], b64("2")),
    ):
        answer = await client.put("/v1/txn", json=operations)
        found = {result["KV"]["Key"]: result["KV"] for result in answer.json["Results"]}
        assert found["none"] == {
            "Key": "none", "Value": None, "Flags": 7,
            "LockIndex": 0, "CreateIndex": 0, "ModifyIndex": 0,
        }  # fmt: skip
        assert (found["app/a"]["Value"], found["app/b"]["Value"]) == (b64("1"), value)


async def test_failed_transaction_reports_all_errors_and_changes_nothing(
    client: Client, agent: FakeAgent
) -> None:
    answer = await client.put(
        "/v1/txn",
        json=[
            {"KV": {"Verb": "set", "Key": "a", "Value": b64("1")}},
            {"KV": {"Verb": "lock", "Key": "k"}},
            {"Node": {"Verb": "get", "Node": {"Node": "nobody"}}},
            {"KV": {"Verb": "get", "Key": "k"}},
        ],
    )
    assert answer.status == 409
    errors = {error["OpIndex"]: error["What"] for error in answer.json["Errors"]}
    assert list(errors) == [1, 2, 3]
    assert (errors[1], errors[3]) == ("missing session", 'key "k" doesn\'t exist')
    assert len(agent.store.state.keys) == 0


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({}, 400),
        ([{"Bogus": {}}], 400),
        ([{"KV": {"Verb": "get", "Key": "a", "Bogus": 1}}], 400),
        ([{"KV": {"Verb": "set", "Key": "a", "Value": "***"}}], 400),
        ([{"KV": {"Verb": "set", "Key": 1}}], 400),
        ([{"KV": {"Verb": "explode", "Key": "a"}}], 409),
        ([{"KV": {"Verb": "get", "Key": "a"}}] * 129, 413),
        ([{"KV": {"Verb": "set", "Key": "a", "Namespace": "team"}}], 400),
    ],
)
async def test_invalid_transaction_is_rejected(
    client: Client, agent: FakeAgent, body: object, status: int
) -> None:
    assert (await client.put("/v1/txn", json=body)).status == status
    assert len(agent.store.state.keys) == 0


async def test_body_size_limits_follow_the_configuration(client: Client, agent: FakeAgent) -> None:
    small = replace(agent.config.limits, kv_max_value_size=700, http_max_request_body_size=20)
    agent.config = replace(agent.config, limits=small)
    assert (await client.put("/v1/kv/a", data=b"x" * 700)).json is True
    for query in ("", "?flags=1"):
        refused = await client.put(f"/v1/kv/a{query}", data=b"x" * 701)
        assert (refused.status, refused.text) == (
            413, "Request body(701 bytes) too large, max size: 700 bytes",
        )  # fmt: skip
    value = [{"KV": {"Verb": "set", "Key": "b", "Value": b64("x" * 701)}}]
    assert "too large (701 bytes)" in (await client.put("/v1/txn", json=value)).text
    service = {"Name": "x" * 20}
    assert (await client.put("/v1/agent/service/register", json=service)).status == 413


UUID = "9e2a5909-2e2a-d1dc-649c-56ef6283e3a2"
NO_UUID = "failed session lookup: index error: UUID must be 36 characters"


@pytest.mark.parametrize(
    ("method", "path", "text"),
    [
        ("PUT", "/v1/kv/k?acquire=", "missing session"),
        ("PUT", "/v1/kv/k?acquire=abc", NO_UUID),
        ("PUT", "/v1/kv/k?release=", "missing session"),
        ("PUT", f"/v1/kv/k?acquire={UUID}", f'invalid session "{UUID}"'),
        ("GET", "/v1/session/info/abc", NO_UUID),
        ("PUT", "/v1/session/renew/abc", NO_UUID),
        ("PUT", "/v1/session/destroy/abc", NO_UUID),
        (
            "GET",
            f"/v1/session/info/g{UUID[1:]}",
            "failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: U+0067 "
            "'g'",
        ),
        ("PUT", "/v1/kv/k?cas=1&acquire=a", "Conflicting flags: acquire=a&cas=1"),
        ("DELETE", "/v1/kv/k?recurse&cas=1", "Conflicting flags: cas=1&recurse="),
        (
            "PUT",
            "/v1/kv/k?cas=18446744073709551616",
            'strconv.ParseUint: parsing "18446744073709551616": value out of range',
        ),
    ],
)
async def test_kv_and_session_errors_match_consul(
    client: Client, method: str, path: str, text: str
) -> None:
    assert (await client.call(method, path)).text == text


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({"TTL": "9s"}, "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]"),
        ({"TTL": "x"}, "Session TTL 'x' invalid: time: invalid duration \"x\""),
        ({"Behavior": "bad"}, "Invalid Behavior setting 'bad'"),
        ({"Node": "nope"}, "Missing node registration"),
        ({"LockDelay": "5"}, 'Request decode failed: time: missing unit in duration "5"'),
    ],
)
async def test_session_create_errors_match_consul(client: Client, body: object, text: str) -> None:
    assert (await client.put("/v1/session/create", json=body)).text == text


async def test_invalid_transaction_operation_is_reported_by_position(
    client: Client,
) -> None:
    body = [
        {"KV": {"Verb": "set", "Key": "", "Value": "YQ=="}},
        {"KV": {"Verb": "lock", "Key": "k"}},
        {},
        {"KV": {"Verb": "lock", "Key": "k", "Session": "abc"}},
    ]
    answer = await client.put("/v1/txn", json=body)
    assert answer.status == 409
    assert answer.json["Errors"] == [
        {"OpIndex": 0, "What": "Must provide key"},
        {"OpIndex": 1, "What": "missing session"},
        {"OpIndex": 2, "What": NO_UUID},
    ]
    assert (await client.put("/v1/txn", data=b"null")).json["Results"] == []


async def test_missing_key_response_is_the_same_on_fast_and_general_paths(
    client: Client,
) -> None:
    await client.put("/v1/kv/a", data=b"1")
    short, long = [await client.get(f"/v1/kv/b{query}") for query in ("", "?consistent")]
    assert (short.status, short.body, short.index) == (long.status, long.body, long.index)
    differing = {"Date", "X-Consul-Effective-Consistency"}
    assert short.headers.keys() - differing == long.headers.keys() - differing


async def test_the_root_is_never_missing_but_other_prefixes_are(client: Client) -> None:
    assert (await client.get("/v1/kv/?keys")).json == []
    assert (await client.get("/v1/kv/a/?keys")).status == 404
    assert (await client.get("/v1/kv/?recurse")).status == 404


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("query", ["index=x", "wait=x", "stale&consistent", "max_stale=x"])
async def test_write_with_invalid_read_options_is_rejected(
    client: Client, agent: FakeAgent, method: str, query: str
) -> None:
    await client.put("/v1/kv/a", data=b"1")
    answer = await client.call(method, f"/v1/kv/a?{query}", data=b"2")
    assert answer.status == 400
    assert agent.store.state.keys.get("a").value == b"1"


async def test_value_is_stored_verbatim_regardless_of_content_encoding(
    client: Client,
) -> None:
    for value in (gzip.compress(b"x" * 100), b"no gzip"):
        headers = {"Content-Encoding": "gzip"}
        answer = await client.call("PUT", "/v1/kv/a", data=value, headers=headers)
        assert answer.json is True
        assert (await client.get("/v1/kv/a?raw")).body == value


@pytest.mark.parametrize(
    ("verb", "what"),
    [
        ("get", 'key "none" doesn\'t exist'),
        ("check-index", 'failed to check index, key "none" doesn\'t exist'),
        ("check-session", 'failed to check session, key "none" doesn\'t exist'),
    ],
)
async def test_transaction_error_for_missing_key_depends_on_the_verb(
    client: Client, verb: str, what: str
) -> None:
    answer = await client.put("/v1/txn", json=[{"KV": {"Verb": verb, "Key": "none"}}])
    assert (answer.status, answer.json["Errors"]) == (409, [{"OpIndex": 0, "What": what}])


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (
            b"{}",
            "Failed to parse body: json: cannot unmarshal object into Go value of type api.TxnOps",
        ),
        (
            b'[{"KV": {"Verb": "set", "Key": "k", "Value": "eA!="}}]',
            "Failed to parse body: illegal base64 data at input byte 2",
        ),
        (
            b'[{"KV": {"Verb": "set", "Key": "k", "Value": "eA"}}]',
            "Failed to parse body: illegal base64 data at input byte 2",
        ),
        (
            b'[{"KV": {"Verb": "set", "Key": "k", "Value": 1}}]',
            "Failed to parse body: json: cannot unmarshal number into Go struct field .KV.Value of "
            "type string",
        ),
    ],
)
async def test_unparsable_transaction_returns_400(
    client: Client, agent: FakeAgent, body: bytes, text: str
) -> None:
    answer = await client.put("/v1/txn", data=body)
    assert (answer.status, answer.text) == (400, text)
    assert agent.store.state.index == 0


async def test_locked_keys_are_listed_with_their_sessions_and_without_values(
    client: Client,
) -> None:
    session = (await client.put("/v1/session/create", json={"Name": "job"})).json["ID"]
    await client.put("/v1/kv/free", data=b"x")
    await client.put(f"/v1/kv/jobs/b?acquire={session}", data=b"x")
    answer = await client.get("/v1/kv/?locks")
    assert [(entry["Key"], entry["Session"], entry["Value"]) for entry in answer.json] == [
        ("jobs/b", session, None)
    ]
    assert (await client.get("/v1/kv/other?locks")).json == []
    await client.put(f"/v1/session/destroy/{session}")
    after = await client.get(f"/v1/kv/?locks&index={answer.index}")
    assert (after.json, after.index > answer.index) == ([], True)


@pytest.mark.parametrize("name", ["keys", "folder", "locks", "changes", "history"])
async def test_revision_is_rejected_by_reads_that_cannot_honor_it(client, name):
    answer = await client.get(f"/v1/kv/app?{name}&revision=1")
    assert answer.status == 400
    assert answer.text.endswith(f"revision cannot be combined with {name}")
