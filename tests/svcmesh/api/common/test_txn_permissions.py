"""What a transaction may write, and which of its results a token sees."""

import pytest

from svcmesh.acl.denials import missing_rules
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, external
from tests.svcmesh.api.direct import DirectApi


def kv(verb, key):
    return {"KV": {"Verb": verb, "Key": key}}


def catalog(kind, verb, **fields):
    return {kind: {"Verb": verb, kind: fields}}


def service(verb, **fields):
    return {"Service": {"Verb": verb, "Node": "far", "Service": fields}}


async def transact(rules, *operations):
    """Return the response, and the rules that the agent has recorded as missing."""
    agent = agent_with_acls(Tokens({"t": rules}))
    external(agent, "far", "db")
    await agent.store.write_key("app/a", b"1")
    answer = await DirectApi(agent).call("PUT", "/v1/txn", operations, token="t")
    denials = agent.acl_resolver.denials.by_token().get("of-t", ())
    return answer, [rule for rule, _ in missing_rules(denials)]


@pytest.mark.parametrize(
    ("operation", "rule"),
    [
        (kv("get", "app/a"), "key:r:app/a"),
        (kv("get-or-empty", "app/b"), "key:r:app/b"),
        (kv("get-tree", "app"), "key:r:app/a"),
        (catalog("Node", "get", Node="FAR"), "node:r:far"),
        (catalog("Check", "get", Node="far", CheckID="c-db"), "service:r:db"),
        (service("get", ID="db"), "service:r:db"),
    ],
)
async def test_unreadable_result_is_omitted(operation, rule):
    for rules, count in (rule, 1), ("", 0):
        answer, _ = await transact(rules, operation)
        assert (answer.status, len(answer.json["Results"] or ())) == (200, count)


@pytest.mark.parametrize(
    "operation",
    [
        catalog("Node", "get", Node="gone"),
        catalog("Check", "get", Node="gone", CheckID="c-db"),
        catalog("Check", "get", Node="far", CheckID="db"),
        service("get", ID="c-db"),
    ],
)
async def test_missing_row_is_reported_only_to_a_token_that_can_read_its_node(operation):
    for rules, status in ("node:r:*", 409), ("service:r:*", 200):
        assert (await transact(rules, operation))[0].status == status


@pytest.mark.parametrize(
    ("operation", "rule"),
    [
        (kv("set", "app/a"), "key:w:app/a"),
        (catalog("Node", "set", Node="far", Address="10.0.0.2"), "node:w:far"),
    ],
)
async def test_write_needs_write_access_and_its_denial_is_recorded(operation, rule):
    allowed, missing = await transact(rule, operation)
    assert (len(allowed.json["Results"]), missing) == (1, [])
    denied, missing = await transact(rule.replace(":w:", ":r:"), operation)
    assert (denied.status, "Permission denied" in denied.text, len(missing)) == (409, True, 1)


async def test_hidden_key_is_recorded_as_a_denial():
    assert (await transact("", kv("get", "app/a")))[1] == ['key "app/a" { policy = "read" }']
