"""The verdicts of DNS in `/v1/agent/why/...`, and the warnings about shares that do not hold."""

import asyncio
from typing import Any

import pytest

from cli.commands.explain.why import service_report
from dnsserver import NodeAnswer, RemoteLookupFailure, ServiceAnswer
from dnsserver.directory.pool import ServicePool
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.catalog.records import (
    CheckRecord,
    MeshServiceRecord,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.routing.remote import LastKnown
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.catalogs import add_node
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.api.routed import add
from tests.svcmesh.api.story import OVERVIEW
from tests.svcmesh.routing.fakes import NoOtherDatacenters, set_policy

SUSPECTED = "its node is suspected to have failed"


async def reasons(api: Client, path: str = "web") -> dict[str, list[str]]:
    instances = (await api.get(f"/v1/agent/why/dns/{path}")).json["Instances"]
    assert all(one["Answered"] != bool(one["Reasons"]) for one in instances)
    return {one["ServiceID"]: one["Reasons"] for one in instances}


async def why(api: Client, name: str) -> list[str]:
    return [*service_report((await api.get(f"/v1/agent/why/service/{name}")).json)]


async def test_why_names_the_policy_that_leaves_out_a_canary(
    client: Client, agent: FakeAgent
) -> None:
    add(agent, "old")
    add(agent, "new", "canary", "blue")
    set_policy(agent.view, "web", "canary.web=0", "web=1")
    set_policy(agent.view, "blue.web", "web.service.dc2=1")
    set_policy(agent.view, "green.web", "other=1")
    lines = await why(client, "web")
    assert [line for line in lines if "DNS" in line or "policy" in line] == [
        "new (web) on n1 at 127.0.0.9:80: excluded from DNS",
        "  because routing policy web leaves it out: target canary.web has weight 0",
        "  routing policy blue.web leaves it out of that name: it belongs to no target",
        "old (web) on n1 at 127.0.0.9:80: included in DNS",
        "  routing policy web selects it for the target web",
    ]


async def test_instance_that_fail_open_returns_is_included_despite_its_check(
    client: Client, agent: FakeAgent
) -> None:
    add(agent, "a", status="critical")
    assert await reasons(client) == {"a": ["check a is critical"]}
    set_policy(agent.view, "web", FailOpen=True)
    assert await reasons(client) == {"a": []}
    lines = await why(client, "a")
    assert lines[0].endswith("included in DNS")
    assert not any("because" in line for line in lines)
    assert lines[-1] == "  routing policy web selects it for the target web (step fail-open)"


@pytest.mark.parametrize(
    ("settings", "suspected", "omitted"),
    [("", "a", "a"), ("", "ab", ""), ("dns_config { omit_suspected_nodes = false }", "a", "")],
)
async def test_suspected_instances_are_omitted_if_they_are_at_most_half(
    settings: str, suspected: str, omitted: str
) -> None:
    agent = FakeAgent(config(hcl=[settings]))
    for number, name in enumerate("abc"):
        add_node(agent, name, f"10.0.0.{number}")
        agent.view.suspects.update(name, is_suspected=name in suspected)
    async with serving(agent) as api:
        assert await reasons(api) == {name: [SUSPECTED] * (name in omitted) for name in "abc"}
        assert (f"  because {SUSPECTED}" in await why(api, "a")) is bool(omitted)
        assert await reasons(api, "web?suspected") == {name: [SUSPECTED] for name in omitted}


async def test_record_type_leaves_out_instances_without_such_an_address(
    client: Client, agent: FakeAgent
) -> None:
    for name, address in ("a", "10.0.0.1"), ("b", "fd00::1"), ("c", "db.example.com"):
        add_node(agent, name, address)
    named = ["it has a host name, and other instances have IP addresses"]
    assert await reasons(client) == {"a": [], "b": [], "c": []}
    assert await reasons(client, "web?type=a") == {
        "a": [], "b": ["it has no IPv4 address"], "c": named,
    }  # fmt: skip
    # The only instance with an IPv6 address stays in AAAA responses although it is suspected.
    agent.view.suspects.update("b", is_suspected=True)
    assert (await reasons(client))["b"] == [SUSPECTED]
    assert (await reasons(client, "web?type=AAAA"))["b"] == []
    assert (await client.get("/v1/agent/why/dns/web?type=MX")).status == 400


async def test_weighted_policy_omits_weight_0_only_from_address_responses(
    client: Client, agent: FakeAgent
) -> None:
    add_node(agent, "a", "10.0.0.1")
    add_node(agent, "b", "10.0.0.2", weight_warning=0)
    agent.change(ExternalNode("b"), CheckRecord("c", "c", "warning", service_id="b"))
    assert await reasons(client, "web?type=A") == {"a": [], "b": []}
    set_policy(agent.view, "web", Weighted=True)
    assert await reasons(client, "web?type=A") == {"a": [], "b": ["its own weight is 0"]}
    assert await reasons(client, "web?type=SRV") == {"a": [], "b": []}


async def test_caller_sees_only_the_policies_and_instances_that_its_token_can_read() -> None:
    tokens = Tokens({"shop": "service:r:shop node:r:*", "web": "service:r:web node:r:*"})
    agent = agent_with_acls(tokens, 'default_policy = "deny"')
    add(agent, "a")
    set_policy(agent.view, "shop", "web=1")
    async with serving(agent) as api:
        for secret, name, expected in ("web", "web", 1), ("web", "shop", 0), ("shop", "web", 0):
            found = (await call_as(api, secret, "GET", f"/v1/agent/why/dns/{name}")).json
            assert (found["Policy"], len(found["Instances"])) == ("", expected)


async def test_remote_instances_are_listed_if_the_caller_can_read_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pool = ServicePool.of([ServiceAnswer(NodeAnswer("far", "10.2.0.1"), "db", "", 80, 1)], None)
    monkeypatch.setattr(NoOtherDatacenters, "live_service", lambda *_: pool)
    rules = {
        "all": "service:r:* node:r:*",
        "no-service": "service:r:web node:r:*",
        "no-node": "service:r:*",
    }
    agent = agent_with_acls(Tokens(rules), 'default_policy = "deny"')
    monkeypatch.setattr("svcmesh.api.common.explanations._dns_authorizer", lambda _: EVERYTHING)
    set_policy(agent.view, "web", "db.service.dc2=1")
    set_policy(agent.view, "secret", "db.service.dc2=1")
    async with serving(agent) as api:
        for secret in rules:
            found = (await call_as(api, secret, "GET", "/v1/agent/why/dns/web")).json
            listed = [(one["Datacenter"], one["Address"]) for one in found["Instances"]]
            assert (found["Policy"], found["Step"]) == ("web", "targets")
            assert listed == [("dc2", "10.2.0.1")] * (secret == "all")
        hidden = (await call_as(api, "no-service", "GET", "/v1/agent/why/dns/secret")).json
        assert (hidden["Policy"], hidden["Step"]) == ("", "")


async def test_agent_gives_no_verdicts_while_dns_uses_the_catalog_of_consul(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("svcmesh.api.why_dns.uses_consul_catalog", lambda _: True)
    assert (await client.get("/v1/agent/why/dns/web")).status == 404


class RemoteCache:
    """DNS's cache, with one instance of `web` on the node `far`."""

    def __init__(self, failure: RemoteLookupFailure | None = None, stale_s: float = 0) -> None:
        self._failure, self._stale_s, self.asked = failure, stale_s, list[object]()
        self._pool = ServicePool.of(
            [ServiceAnswer(NodeAnswer("far", "10.2.0.1"), "web", "", 80, 1)], None
        )

    def find_service(self, name: tuple[object, ...]) -> object:
        self.asked.append(name[:3])
        return self._failure or self._pool

    def live_service(self, _: object) -> object:
        return RemoteLookupFailure.UNREACHABLE if self._stale_s else self._pool

    def last_known(self, _: object) -> LastKnown:
        return LastKnown(self._pool, 0.0, asyncio.get_running_loop().time() - self._stale_s)


@pytest.mark.parametrize(
    ("cache", "stale_s", "error"),
    [
        (RemoteCache(), None, ""),
        (RemoteCache(stale_s=600), pytest.approx(600, abs=60), ""),
        (RemoteCache(RemoteLookupFailure.UNKNOWN), None, "dc2 is not a known datacenter"),
        (RemoteCache(RemoteLookupFailure.UNREACHABLE), None, "dc2 did not answer the lookup"),
    ],
)
async def test_remote_name_is_explained_from_the_cache_of_dns(client, agent, cache, stale_s, error):
    agent.dns_remote_services = cache
    found = (await client.get("/v1/agent/why/dns/Web?stored-in=DC2&tag=Blue")).json
    assert cache.asked == [("dc2", "web", "blue")]
    assert (found["Remote"]["StaleSeconds"], found["Remote"]["Error"]) == (stale_s, error)
    assert [one["Answered"] for one in found["Instances"]] == ([] if error else [True])
    assert (await client.get("/v1/agent/why/dns/web?stored-in=dc2&suspected")).status == 400


@pytest.mark.parametrize(
    "path", ["{}?stored-in=dc2", "web?stored-in=dc2&tag={}", "web?stored-in={}"]
)
async def test_name_that_is_too_long_for_dns_does_not_reach_its_cache(client, agent, path):
    agent.dns_remote_services = cache = RemoteCache()
    for length, status in (63, 200), (256, 400):
        assert (await client.get(f"/v1/agent/why/dns/{path.format('x' * length)}")).status == status
    assert len(cache.asked) == 1


@pytest.mark.parametrize("is_coexisting", [False, True])
@pytest.mark.parametrize("datacenter", ["", "DC1"])
async def test_local_datacenter_is_remote_only_in_coexistence_mode(
    client, agent, monkeypatch, datacenter, is_coexisting
):
    monkeypatch.setattr("svcmesh.api.why_dns.uses_consul_catalog", lambda _: is_coexisting)
    agent.dns_remote_services = RemoteCache()
    add_node(agent, "near", "10.0.0.1")
    set_policy(agent.view, "web", "other=1")
    found = (await client.get(f"/v1/agent/why/dns/web?stored-in={datacenter}")).json
    returned = [one["Node"] for one in found["Instances"] if one["Answered"]]
    assert (returned, bool(found["Remote"])) == (
        ["far" if is_coexisting else "near"],
        is_coexisting,
    )


@pytest.mark.parametrize(
    "parameters",
    [
        *("", "tag=blue", "type=A", "direct", "suspected", "connect", "connect&suspected"),
        *("stored-in=", "stored-in=dc2", "stored-in=dc2&connect"),
    ],
)
async def test_every_parameter_shows_only_instances_that_the_token_can_read(
    monkeypatch, parameters
):
    rules = {"all": "service:r:* node:r:*", "no-service": "node:r:*", "no-node": "service:r:*"}
    agent = agent_with_acls(Tokens(rules), 'default_policy = "deny"')
    monkeypatch.setattr("svcmesh.api.common.explanations._dns_authorizer", lambda _: EVERYTHING)
    agent.dns_remote_services = RemoteCache(stale_s=600)
    for name in "a", "b":
        agent.change(ExternalNode(name), NodeRecord(name, "10.0.0.1", "dc1"))
        agent.change(
            ExternalNode(name), MeshServiceRecord(name, "web", ("blue",), 80, stands_for="web")
        )
    agent.view.suspects.update("a", is_suspected=True)
    async with serving(agent) as api:

        async def explain(secret: str, name: str) -> Any:
            return (
                await call_as(api, secret, "GET", f"/v1/agent/why/dns/{name}?{parameters}")
            ).json

        assert (await explain("all", "web"))["Instances"]
        assert (await explain("no-node", "web"))["Instances"] == []
        hidden = await explain("no-service", "web")
        assert hidden == await explain("no-service", "never-existed")
        assert hidden["Instances"] == []
        assert (hidden.get("Remote") or {}).get("StaleSeconds") is None


async def test_mesh_name_has_only_mesh_instances_and_follows_no_policy(client, agent):
    name = "w" * 63
    agent.change(ExternalNode("a"), NodeRecord("a", "10.0.0.1", "dc1"))
    agent.change(ExternalNode("a"), MeshServiceRecord("native", name, port=80, stands_for=name))
    agent.change(ExternalNode("a"), ServiceRecord("plain", name, port=81))
    set_policy(agent.view, name, "other=1")
    assert await reasons(client, f"{name}?connect") == {"native": []}


async def test_split_between_address_families_is_reported(client: Client, agent: FakeAgent) -> None:
    add_node(agent, "a", "10.0.0.1")
    add_node(agent, "b", "10.0.0.2", "canary")
    set_policy(agent.view, "web", "canary.web=5", "web=95")
    assert (await client.get("/v1/routing/web?status")).json["Warnings"] == []
    add_node(agent, "c", "fd00::2", "canary")
    warning = (
        "no instance of web has an IPv6 address, so of the clients that use IPv6 (AAAA lookups), "
        "canary.web gets 100% instead of 5%"
    )
    assert (await client.get("/v1/routing/web?status")).json["Warnings"] == [warning]
    (problem,) = (await client.get(OVERVIEW)).json["Problems"]
    assert (problem["Name"], problem["Causes"][0]["Text"]) == ("web", warning)


async def test_family_is_shared_among_the_local_and_remote_targets_that_have_it(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool = ServicePool.of([ServiceAnswer(NodeAnswer("far", "fd00::9"), "web", "", 80, 1)], None)
    monkeypatch.setattr(NoOtherDatacenters, "live_service", lambda *_: pool)
    add_node(agent, "a", "10.0.0.1")
    add_node(agent, "b", "fd00::2", "canary")
    set_policy(agent.view, "web", "canary.web=5", "web=80", "web.service.dc2=15")
    _, warning = (await client.get("/v1/routing/web?status")).json["Warnings"]
    assert warning.endswith(
        "canary.web gets 25% instead of 5%, web.service.dc2 gets 75% instead of 15%"
    )


async def test_target_with_only_host_names_answers_for_both_families(
    client: Client, agent: FakeAgent
) -> None:
    add_node(agent, "a", "10.0.0.1")
    add_node(agent, "b", "new.example.com", "canary")
    set_policy(agent.view, "web", "canary.web=5", "web=95")
    (warning,) = (await client.get("/v1/routing/web?status")).json["Warnings"]
    assert warning.endswith("(AAAA lookups), canary.web gets 100% instead of 5%")


async def test_status_has_the_dns_ttl_of_the_service() -> None:
    agent = FakeAgent(config(hcl=['dns_config { service_ttl { "we*" = "5s" } }']))
    async with serving(agent) as api:
        for name, ttl_s in ("blue.Web", 5), ("db", 0):
            set_policy(agent.view, name)
            assert (await api.get(f"/v1/routing/{name}?status")).json["DNSTTL"] == ttl_s


async def test_null_weight_is_rejected(client: Client) -> None:
    answer = await client.put("/v1/routing/web", {"Targets": [{"Name": "web", "Weight": None}]})
    assert answer.status == 400
    assert "Targets[0].Weight: expected 0 to 10000, got null" in answer.text


@pytest.mark.parametrize(
    ("accessor", "expected"),
    [
        ("of-web", []),
        ("of-query", ['the prepared query\'s ACL token lacks service:read on "web"']),
        ("deleted", ["the prepared query's ACL token cannot be resolved"]),
    ],
)
async def test_query_verdicts_use_the_stored_token_and_are_filtered_for_the_caller(
    accessor: str, expected: list[str]
) -> None:
    web, query = "service:r:web node:r:*", "query:r:main node:r:*"
    tokens = Tokens({"web": web, "query": query, "both": f"{web} {query}"})
    agent = agent_with_acls(tokens, 'default_policy = "deny"')
    add(agent, "a")
    record = QueryRecord(id="1", name="main", claim=1, service="web", token=f"accessor:{accessor}")
    agent.change(ExternalNode(""), record)
    async with serving(agent) as api:
        found = {
            one: await call_as(api, one, "GET", "/v1/agent/why/query/main")
            for one in tokens.by_secret
        }
    assert [one["Reasons"] for one in found["both"].json["Instances"]] == [expected]
    assert found["query"].json["Instances"] == []
    assert found["web"].status == 404


async def test_direct_name_bypasses_the_policy(client: Client, agent: FakeAgent) -> None:
    add(agent, "a")
    set_policy(agent.view, "web", "other=1")
    assert await reasons(client) == {"a": ["it belongs to no target"]}
    assert await reasons(client, "web?direct") == {"a": []}
