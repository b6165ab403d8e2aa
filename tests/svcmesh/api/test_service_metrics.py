"""`/v1/agent/metrics/services`."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from svcmesh.catalog.records import (
    PROXY_KIND,
    SERVICE_MAINTENANCE_PREFIX,
    CheckRecord,
    MeshServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as, external
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import config
from tests.svcmesh.api.story import Story
from tests.svcmesh.routing.fakes import set_policy

PATH = "/v1/agent/metrics/services"


def samples(answer):
    """Return the values by service, then by status, name, "outage" or "withdrawn"."""
    found = {}
    for family in text_string_to_metric_families(answer.text):
        for one in family.samples:
            kind = one.name.removeprefix("consul_service_")
            key = {"instances": one.labels.get("status"), "available": one.labels.get("name")}
            values, key = found.setdefault(one.labels["service"], {}), key.get(kind, kind)
            values[key] = values.get(key, 0) + one.value
    return found


@pytest.mark.parametrize(
    ("statuses", "available", "outage"),
    [
        (("passing", "critical"), 1, 0),
        (("warning", "critical"), 1, 0),
        (("critical", "critical"), 0, 1),
        (("critical", "maintenance"), 0, 1),
        (("maintenance", "maintenance"), 0, 0),
    ],
)
async def test_instances_are_counted_by_status(client, agent, statuses, available, outage):
    story = Story(agent)
    for node, status in zip("ab", statuses, strict=True):
        is_planned = status == "maintenance"
        story.fail(node, **{"id": SERVICE_MAINTENANCE_PREFIX} if is_planned else {"status": status})
    counts = {one: statuses.count(one) for one in ("passing", "warning", "critical", "maintenance")}
    states = {"web": available, "outage": outage, "withdrawn": 0}
    assert samples(await client.get(PATH)) == {"web": counts | states}


async def test_availability_follows_the_policy(client, agent):
    external(agent, "a", "web")
    set_policy(agent.view, "web", "canary.web=1")
    set_policy(agent.view, "v1.shop", "web=1")
    found = samples(await client.get(PATH))
    assert (found["web"]["web"], found["web"]["outage"], found["shop"]["v1.shop"]) == (0, 0, 1)


async def test_names_are_lowercased_and_escaped(client, agent):
    external(agent, "a", "Web", "WEB", 'a"\\n\né')
    found = samples(await client.get(PATH))
    assert {name: one["passing"] for name, one in found.items()} == {"web": 2, 'a"\\n\né': 1}


async def test_only_readable_instances_and_policies_have_series():
    tokens = Tokens({"team": "service:r:web service:r:db node:r:a"})
    agent = agent_with_acls(tokens, 'default_policy = "deny"')
    external(agent, "a", "web", "vault")
    external(agent, "b", "web", "db")
    set_policy(agent.view, "secret", "web=1")
    async with serving(agent) as api:
        answer = await call_as(api, "team", "GET", PATH)
    assert {name: one["passing"] for name, one in samples(answer).items()} == {"web": 1}
    assert answer.headers["X-Consul-Results-Filtered-By-ACLs"] == "true"


async def test_scrape_fails_until_the_catalog_is_in_sync(client, agent):
    agent.is_ready = False
    assert (await client.get(PATH)).status == 500


async def test_failed_node_is_an_outage_of_its_services_but_not_of_their_sidecars(client, agent):
    external(agent, "a", "web")
    node = ExternalNode("a")
    agent.change(node, MeshServiceRecord("proxy", "proxy", kind=PROXY_KIND, stands_for="web"))
    agent.change(node, CheckRecord("node", "node", "critical"))
    found = samples(await client.get(PATH))
    assert {name: one["outage"] for name, one in found.items()} == {"web": 1, "proxy": 0}


async def test_warnings_are_an_outage_if_dns_returns_only_passing_instances(client, agent):
    agent.config = config(hcl=["dns_config { only_passing = true }"])
    external(agent, "a", "web")
    agent.change(ExternalNode("a"), CheckRecord("node", "node", "warning"))
    assert samples(await client.get(PATH))["web"]["outage"] == 1
