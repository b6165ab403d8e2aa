"""`/v1/agent/find`."""

from unittest.mock import Mock
from urllib.parse import quote

import pytest

from svcmesh.acl.records import AuthMethod, BindingRule, encode_record
from svcmesh.catalog.records import (
    CheckRecord,
    NamedPort,
    NodeId,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import Session
from svcmesh.store.state.commands import AclSet, SessionCreate
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent

FIND = "/v1/agent/find?text="


async def fill(agent: FakeAgent) -> None:
    own, db = OwnNode(NodeId(agent.node_id)), ExternalNode("db-host")
    web = ServiceRecord(
        "web-1", "web", tags=("canary",), port=8044, meta={"team": "shop", "version": "2.1"}
    )
    agent.change(own, web)
    agent.change(own, CheckRecord("c", "HTTP", "critical", "GET /: no disk", service_id="web-1"))
    agent.change(db, NodeRecord("db-host", "10.0.0.5", "dc1", meta={"rack": "r7"}))
    ports = NamedPort("sql", 5432, True), NamedPort("Patroni", 8008, False)
    agent.change(db, ServiceRecord("postgres", "db", port=5432, address="fe80::1", ports=ports))
    query = QueryRecord(id="aaaa1111-0000", name="nearest-web", claim=1, service="web")
    agent.change(ExternalNode(""), query)
    await agent.store.write_key("config/production/web/feature/dark-mode", b"Enabled for 7%")
    for record in (AuthMethod("people", "jwt"), BindingRule("r", "people", "role", "admins")):
        await agent.store.write(AclSet(encode_record(record), 0))
    session = Session("bbbb2222-0000", "leader of jobs", "db-host", (), (), 0, "release", "")
    await agent.store.write(SessionCreate(session))


async def found(client: Client, text: str, more: str = "") -> list[str]:
    answer = (await client.get(FIND + quote(text) + more)).json
    return [f"{match['Kind']} {match['Name']}: {match['Why']}" for match in answer["Found"]]


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("127.0.0.9", "node n1: its address"),
        ("8044", "instance web-1: its port"),
        ("http://127.0.0.9:8044/health", "instance web-1: its address, its port"),
        ("[FE80:0::1]:5432", "instance postgres: its address, its port"),
        ("[fe80::1]:8008", "instance postgres: its address, its port Patroni"),
        ("patroni", "instance postgres: port Patroni = 8008"),
        ("web-1", "instance web-1: "),
        ("web", "service web: "),
        ("canary.web.service.consul", "instance web-1: tag canary"),
        ("canary", "instance web-1: tag canary"),
        ("team=shop", "instance web-1: team = shop"),
        ("r7", "node db-host: rack = r7"),
        ("http web-1", "instance web-1: check HTTP"),
        ("no disk", "instance web-1: GET /: no disk"),
        ("postgres db-host", "instance postgres: on db-host"),
        ("nearest", "query nearest-web: "),
        ("dark-mode", "key config/production/web/feature/dark-mode: "),
        ("production dark", "key config/production/web/feature/dark-mode: "),
        ("jobs", "session leader of jobs: "),
        ("maintenance db-host", "action Start maintenance of db-host: "),
        ("maint web-1", "action Start maintenance of web-1 on n1: "),
        ("anonymous", "token Anonymous Token: "),
        ("people", "auth-method people: "),
        ("admins", "binding-rule admins: "),
    ],
)
async def test_objects_are_found_by_any_attribute(
    client: Client, agent: FakeAgent, text: str, first: str
) -> None:
    await fill(agent)
    assert (await found(client, text))[0] == first


async def test_partial_port_or_address_does_not_match(client: Client, agent: FakeAgent) -> None:
    await fill(agent)
    assert await found(client, "804") == []
    assert await found(client, "27.0.0.9") == []


async def test_kv_values_are_searched_only_on_request(client: Client, agent: FakeAgent) -> None:
    await fill(agent)
    key = "key config/production/web/feature/dark-mode: has it in its value"
    assert await found(client, "enabled for") == []
    assert await found(client, "enabled for", "&in=values") == [key]


async def test_search_without_servers_reports_missing_results(
    client: Client, agent: FakeAgent
) -> None:
    await fill(agent)
    agent.store.failure = NoLeaderError()
    answer = (await client.get(f"{FIND}web")).json
    assert [match["Kind"] for match in answer["Found"]] == ["service", "instance", "query"]
    assert answer["Missing"] == "keys, sessions and ACLs: no server is reachable"


async def test_limit_truncates_matches_but_not_totals(client: Client, agent: FakeAgent) -> None:
    own = OwnNode(NodeId(agent.node_id))
    for number in range(30):
        agent.change(own, ServiceRecord(f"job-{number}", "batch"))
    answer = (await client.get(f"{FIND}job&limit=3")).json
    assert [match["Name"] for match in answer["Found"]] == ["job-0", "job-1", "job-2"]
    assert answer["Totals"] == {"instance": 30}


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("text=+", "Missing search text"),
        ("text=a&limit=0", "Invalid limit: expected a number from 1 to 200"),
        ("text=a&limit=x", "Invalid limit: expected a number from 1 to 200"),
        ("text=a&in=moon", 'Invalid in: "moon" is not one of catalog, store, values'),
    ],
)
async def test_invalid_search_is_rejected(client: Client, query: str, problem: str) -> None:
    answer = await client.get(f"/v1/agent/find?{query}")
    assert (answer.status, answer.text) == (400, problem)


async def test_a_token_finds_and_counts_only_what_it_may_read() -> None:
    given = {
        "all": "node:r:* service:r:* key:r:* session:r:* query:r:* acl:w",
        "keys": "key:r:config/*",
        "service": "service:r:web",
        "none": "",
    }
    agent = agent_with_acls(Tokens(given))
    async with serving(agent) as client:
        await fill(agent)
        await agent.store.write_key("secret/web", b"web")
        for secret, totals in (
            ("all", {"service": 1, "instance": 1, "query": 1, "key": 2}),
            ("keys", {"key": 1}),
            ("service", {"service": 1}),
            ("none", {}),
        ):
            answer = (await call_as(client, secret, "GET", f"{FIND}web&in=catalog,values")).json
            assert answer["Totals"] == totals, secret
            assert len(answer["Found"]) == sum(totals.values())
        for secret in ("keys", "service", "none"):
            for text in ("anonymous", "jobs", "127.0.0.9", "8044", "maintenance n1"):
                answer = (await call_as(client, secret, "GET", FIND + quote(text))).json
                assert (answer["Found"], answer["Totals"]) == ([], {}), (secret, text)
        # The instance count must not reveal instances that ACLs hide.
        (service, *_) = (await call_as(client, "service", "GET", f"{FIND}web")).json["Found"]
        assert service["Address"] == "0 instances"


async def test_key_search_requires_list_permission_with_key_list_policy() -> None:
    agent = agent_with_acls(
        Tokens({"read": "key:r:*", "list": "key:l:*"}), "enable_key_list_policy = true"
    )
    async with serving(agent) as client:
        await agent.store.write_key("web", b"")
        for secret, count in (("read", 0), ("list", 1)):
            answer = (await call_as(client, secret, "GET", f"{FIND}web")).json
            assert len(answer["Found"]) == count


async def test_key_search_applies_a_list_policy_that_becomes_known_during_the_search():
    agent = agent_with_acls(Tokens({"read": "key:r:*"}))
    find = agent.store.find

    async def meet_server_and_find(*arguments):
        agent.store.known_servers = lambda: [Mock(has_key_list_policy=True)]
        return await find(*arguments)

    agent.store.find = meet_server_and_find
    async with serving(agent) as client:
        await agent.store.write_key("web", b"")
        assert (await call_as(client, "read", "GET", f"{FIND}web")).json["Found"] == []
