"""What `/v1/internal/ui/verdicts` and `/v1/agent/downtime` tell a token that reads little."""

import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from svcmesh.api.common import readiness
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.records import CheckRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.catalog.replica.repair.sync_stages import Sync
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as, external
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.routing.fakes import set_policy

VERDICTS, DOWNTIME = "/v1/internal/ui/verdicts", "/v1/agent/downtime"
PATHS = [
    VERDICTS,
    *(f"{VERDICTS}?node={name}" for name in ("mine", "secret")),
    *(f"{path}?service={name}" for path in (VERDICTS, DOWNTIME) for name in ("web", "db")),
    "/v1/agent/changes?grouped",
]


def fail(agent, node, service):
    """Register an instance that has been critical for a minute."""
    external(agent, node, service)
    check = CheckRecord(service, "c", "critical", "no", service_id=service, service_name=service)
    agent.change(ExternalNode(node), check)
    entry = Change(time.time() - 60, ChangeKind.HEALTH, node, "", service, service, service)
    agent.changes.add(replace(entry, old="passing", new="critical"))


async def responses(secret, failures):
    agent = agent_with_acls(
        Tokens({"web": "node:r:mine service:r:web", "all": "node:r:* service:r:*"})
    )
    agent.changes.began_utc = 0.0
    async with serving(agent) as client:
        external(agent, "mine", "web")
        for node, service in failures:
            fail(agent, node, service)
        return [(await call_as(client, secret, "GET", path)).json for path in PATHS]


@pytest.mark.parametrize("failure", [("mine", "db"), ("secret", "db"), ("secret", "web")])
async def test_responses_do_not_depend_on_what_the_token_cannot_read(failure):
    assert await responses("web", [failure]) == await responses("web", [])
    assert await responses("all", [failure]) != await responses("all", [])


async def test_token_reads_the_failures_of_its_own_service():
    listed, on_node, _, one, _, chart, *_ = await responses("web", [("mine", "web")])
    assert [service["Status"] for service in listed["Services"]] == ["outage"]
    for found in one, on_node:
        assert [instance["Status"] for instance in found["Instances"]] == ["critical"]
    assert (chart["Seconds"] >= 60, chart["Minutes"][-1]) == (True, 1)


async def test_only_a_token_that_reads_all_instances_learns_whether_a_name_has_an_answer():
    _, _, _, own, other, *_ = await responses("web", [("mine", "db")])
    assert (own["Service"]["Name"], own["Names"], other["Service"]) == ("web", [], None)
    _, _, _, own, *_ = await responses("all", [])
    assert own["Names"] == [{"Tag": "", "Answered": False}]


async def test_healthy_service_is_hidden_if_the_token_for_dns_cannot_read_it():
    listed, _, _, one, *_ = await responses("all", [])
    assert {service["Status"] for service in listed["Services"]} == {"hidden"}
    assert "ACL token for DNS" in one["Instances"][0]["Exclusion"]


async def verdicts_on(name, rules, *, registered=(), policy=""):
    """Ask about a service with a token that has `rules`. DNS can read everything."""
    tokens = Tokens({"asks": rules, "dns": "node:r:* service:r:*"})
    agent = agent_with_acls(tokens, 'tokens { default = "dns" }')
    async with serving(agent) as client:
        await agent.acl_resolver.dns.refresh()
        external(agent, "mine", *registered)
        if policy:
            set_policy(agent.view, policy, "secret=1")
        return (await call_as(client, "asks", "GET", f"{VERDICTS}?service={name}")).json


@pytest.mark.parametrize(("policy", "is_readable"), [("Web", True), ("web", False)])
async def test_verdict_of_dns_needs_permission_to_read_the_routing_policy(policy, is_readable):
    rules = "node:r:mine service:r:Web"
    found = await verdicts_on("Web", rules, registered=["Web", "secret"], policy=policy)
    (instance,) = found["Instances"]
    assert ("Answered" in instance, "Exclusion" in instance) == (is_readable, is_readable)


async def test_readable_service_without_instances_has_a_verdict():
    found = await verdicts_on("web", "service:r:web")
    assert (found["Service"]["InstanceCount"], found["Instances"]) == (0, [])


async def test_readable_instance_is_found_under_a_spelling_that_the_token_cannot_read():
    found = await verdicts_on("WEB", "node:r:mine service:r:web", registered=["web"])
    assert [instance["ServiceID"] for instance in found["Instances"]] == ["web"]


async def test_service_is_not_hidden_if_the_token_for_dns_can_read_one_instance():
    tokens = Tokens({"all": "node:r:* service:r:*", "dns": "node:r:mine service:r:*"})
    agent = agent_with_acls(tokens, 'tokens { default = "dns" }')
    async with serving(agent) as client:
        await agent.acl_resolver.dns.refresh()
        external(agent, "mine", "web")
        external(agent, "secret", "web", "db")
        listed = (await call_as(client, "all", "GET", VERDICTS)).json["Services"]
    found = {one["Name"]: (one["Status"], "NotInDNS" in one) for one in listed}
    assert found == {"web": ("healthy", False), "db": ("hidden", True)}


@pytest.mark.parametrize(
    ("sync", "is_alone", "service", "status"),
    [
        (Sync.SYNCING, False, "web", 500),
        (Sync.PARTIAL, False, "web", 200),
        (Sync.PARTIAL, False, "unknown", 500),
        (Sync.COMPLETE, True, "unknown", 200),
    ],
)
async def test_incomplete_catalog_is_never_reported_as_a_service_without_instances(
    monkeypatch, sync, is_alone, service, status
):
    monkeypatch.setattr(readiness, "WAIT_S", 0.0)
    agent = FakeAgent()
    async with serving(agent) as client:
        external(agent, "mine", "web")
        agent.readiness.change(sync)
        agent.readiness.note_peers(are_lost=is_alone, is_leader=False, heard_at=0)
        answer = await client.get(f"{VERDICTS}?service={service}")
    assert (answer.status, readiness.ALONE in answer.headers) == (status, is_alone)


async def test_agent_without_dns_gives_no_verdict_on_dns():
    agent = FakeAgent(config(hcl=["ports { dns = -1 }"]))
    async with serving(agent) as client:
        external(agent, "mine", "a.b")
        found = (await client.get(f"{VERDICTS}?service=a.b")).json
    assert (found["Service"]["Status"], found["Names"]) == ("healthy", [])
    assert "Answered" not in found["Instances"][0]


@pytest.mark.parametrize("path", [DOWNTIME, f"{VERDICTS}?service=web&node=n1"])
async def test_request_needs_one_subject(client, path):
    assert (await client.get(path)).status == 400


@pytest.mark.parametrize("path", [DOWNTIME, VERDICTS])
@pytest.mark.parametrize(("is_authoritative", "status"), [(True, 404), (False, 200)])
async def test_request_gets_404_only_in_coexistence_mode(path, is_authoritative, status):
    upstream = SimpleNamespace(is_authoritative=is_authoritative, forward=lambda *_: None)
    async with serving(FakeAgent(upstream=upstream)) as client:
        assert (await client.get(f"{path}?service=web")).status == status
