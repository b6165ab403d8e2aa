"""`?routed` omits the instances on suspected nodes, with or without a routing policy."""

import pytest

from svcmesh.catalog.records import CheckRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.catalogs import add_node
from tests.svcmesh.api.client import waiting
from tests.svcmesh.api.routed import routed
from tests.svcmesh.routing.fakes import set_policy

PATH = "/v1/health/service/web"


@pytest.fixture(autouse=True, params=[False, True], ids=["plain", "policy"])
def has_policy(agent, request):
    add_node(agent, "a", "10.0.0.1")
    add_node(agent, "b", "10.0.0.2")
    if request.param:
        set_policy(agent.view, "web", MinHealthy=2, Failover=["spare"])
    return request.param


async def test_suspicion_and_the_setting_wake_only_routed_queries(client, agent):
    suspects, passing = agent.view.suspects, await client.get(f"{PATH}?passing")
    for change, expected in (
        (lambda: suspects.update("b", is_suspected=True), ["a"]),
        (lambda: suspects.configure(is_omitting=False), ["a", "b"]),
        (lambda: suspects.configure(is_omitting=True), ["a"]),
        (lambda: suspects.update("b", is_suspected=False), ["a", "b"]),
    ):
        query = await waiting(client, f"{PATH}?routed")
        change()
        assert [one["Service"]["ID"] for one in (await query).json] == expected
        again = await client.get(f"{PATH}?passing")
        assert (again.index, again.json) == (passing.index, passing.json)


async def test_nothing_is_omitted_if_most_healthy_instances_are_suspected(client, agent):
    add_node(agent, "c", "10.0.0.3")
    add_node(agent, "d", "10.0.0.4")
    for name in "ab":
        agent.view.suspects.update(name, is_suspected=True)
    assert set(await routed(client)) == {"c", "d"}
    agent.change(ExternalNode("d"), CheckRecord("c", "c", "critical"))
    assert set(await routed(client)) >= {"a", "b", "c"}


async def test_last_instance_with_an_ip_address_stays(client, agent):
    add_node(agent, "a", "a.example.com")
    agent.view.suspects.update("b", is_suspected=True)
    assert set(await routed(client)) == {"a", "b"}


async def test_last_passing_instance_stays_where_templates_drop_warnings(client, agent, has_policy):
    agent.change(ExternalNode("a"), CheckRecord("c", "c", "warning"))
    agent.view.suspects.update("b", is_suspected=True)
    assert set(await routed(client, "web?routed&pretty")) == ({"a"} if has_policy else {"a", "b"})


@pytest.mark.parametrize(("ignored", "count"), [([], 1), (["serfHealth"], 2)])
async def test_query_that_ignores_node_failures_keeps_suspected_nodes(
    client, agent, ignored, count
):
    service = {"Service": "web", "IgnoreCheckIDs": ignored}
    await client.call("POST", "/v1/query", json={"Name": "q", "Service": service})
    agent.view.suspects.update("a", is_suspected=True)
    assert len((await client.get("/v1/query/q/execute")).json["Nodes"]) == count
    verdicts = (await client.get("/v1/agent/why/query/q")).json["Instances"]
    assert sum(one["Answered"] for one in verdicts) == count
