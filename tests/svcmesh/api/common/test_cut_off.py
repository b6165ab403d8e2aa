"""What an agent without any peer says about other hosts."""

import pytest

from svcmesh.catalog.records import CheckRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode
from svcmesh.catalog.replica.repair.sync_stages import Sync
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, external
from tests.svcmesh.api.direct import DirectApi
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent

WEB, ALL_CHECKS = "health/service/web", "health/state/any"


def add_instance(agent, node_id, service="web", status="passing"):
    owner = OwnNode(NodeId(node_id))
    agent.change(owner, ServiceRecord(id=service, name=service))
    agent.change(owner, CheckRecord(id=service, name="c", status=status, service_id=service))


def add_host(agent, name, service="web", *, is_alive=False, is_lost=False):
    agent.view.apply(NodeBound(NodeId(name), name, is_alive=is_alive))
    agent.change(OwnNode(NodeId(name)), NodeRecord(name, "10.0.0.2", "dc1"))
    add_instance(agent, name, service)
    agent.view.mark_lost(name, is_lost=is_lost)


def alone(service="web", agent=None):
    """Return an agent that has lost its only peer, which has an instance of `service`."""
    agent = agent or FakeAgent()
    add_host(agent, "lost", service, is_lost=True)
    agent.readiness.note_peers(are_lost=True, is_leader=False, heard_at=0)
    return agent


def restarted():
    """Return an agent that has an instance of `web`, and has reached no peer since it started."""
    agent = FakeAgent()
    add_instance(agent, NODE_ID)
    agent.readiness.change(Sync.PARTIAL, is_isolated=True)
    agent.readiness.has_synced = False
    return agent


async def get(agent, path):
    return await DirectApi(agent).get(f"/v1/{path}")


async def serf_health(agent, path):
    entries = (await get(agent, path)).json
    checks = (check for one in entries for check in one["Checks"])
    return {one["Node"]: one["Status"] for one in checks if one["CheckID"] == "serfHealth"}


@pytest.mark.parametrize(
    "path",
    [
        *(WEB, f"{WEB}?uncounted", f"{WEB}?cached", f"{WEB}?passing=false"),
        *(f"{WEB}?local-view=false", f"{WEB}?merge-central-config", f"{WEB}?passing&stale"),
        *(ALL_CHECKS, f"{ALL_CHECKS}?stale", "health/state/passing"),
    ],
)
@in_virtual_time
async def test_service_that_only_lost_hosts_have_is_not_reported_as_down(path):
    answer = await get(alone(), path)
    assert (answer.status, answer.headers["X-Svcmesh-Alone"]) == (500, "true")
    assert "reaches no peer" in answer.text
    assert "svcmesh doctor" in answer.text


@pytest.mark.parametrize(
    ("add", "status"),
    [
        (lambda agent: add_instance(agent, NODE_ID), 200),
        (lambda agent: add_instance(agent, NODE_ID, status="warning"), 200),
        (lambda agent: external(agent, "external", "web"), 200),
        (lambda agent: add_instance(agent, NODE_ID, status="critical"), 500),
        (lambda agent: add_instance(agent, NODE_ID, "other"), 500),
        (lambda agent: add_host(agent, "not-failed-yet", is_alive=True), 500),
    ],
)
@in_virtual_time
async def test_only_a_usable_local_or_external_instance_ends_the_doubt(add, status):
    agent = alone()
    add(agent)
    assert [(await get(agent, path)).status for path in (WEB, ALL_CHECKS)] == [status] * 2


@in_virtual_time
async def test_stale_read_warns_of_the_lost_hosts_only_and_is_not_cached_for_others():
    agent = alone()
    add_host(agent, "dead")
    api = DirectApi(agent)
    for _ in range(3):
        await api.get(f"/v1/{WEB}?stale")
    assert await serf_health(agent, f"{WEB}?stale") == {"lost": "warning", "dead": "critical"}
    assert "warning" not in (await api.get(f"/v1/{WEB}?local-view&stale")).text
    add_instance(agent, NODE_ID)
    assert (await serf_health(agent, f"{WEB}?stale"))["lost"] == "critical"


@in_virtual_time
async def test_agent_that_has_a_peer_again_reports_the_lost_hosts_as_down():
    agent = alone()
    agent.readiness.note_peers(are_lost=False, is_leader=False, heard_at=0)
    for path in WEB, f"{WEB}?stale":
        assert await serf_health(agent, path) == {"lost": "critical"}
    assert (await get(agent, ALL_CHECKS)).status == 200


@in_virtual_time
async def test_stale_read_keeps_an_instance_critical_whose_own_check_had_failed():
    agent = alone()
    add_instance(agent, "lost", status="critical")
    [entry] = (await get(agent, f"{WEB}?stale")).json
    statuses = {check["CheckID"]: check["Status"] for check in entry["Checks"]}
    assert statuses == {"serfHealth": "warning", "web": "critical"}


@in_virtual_time
async def test_host_that_failed_before_the_cut_and_the_servers_are_reported_as_down():
    agent = alone("consul")
    add_host(agent, "dead")
    assert await serf_health(agent, "health/service/consul") == {"lost": "critical"}
    assert await serf_health(agent, WEB) == {"dead": "critical"}
    assert (await get(agent, ALL_CHECKS)).status == 200


@pytest.mark.parametrize(("token", "status"), [("web", 500), ("other", 200)])
@in_virtual_time
async def test_service_that_a_token_cannot_read_does_not_fail_its_list_of_checks(token, status):
    tokens = Tokens({name: f"node:r:* service:r:{name}" for name in ("web", "other")})
    agent = alone(agent=agent_with_acls(tokens))
    assert (await get(agent, f"{ALL_CHECKS}?token={token}")).status == status


@pytest.mark.parametrize(
    "path",
    [
        *(f"{WEB}?local-view", f"{ALL_CHECKS}?local-view", "health/state/critical"),
        *("catalog/services", "catalog/nodes", "catalog/datacenters", "catalog/service/web"),
    ],
)
@in_virtual_time
async def test_agent_that_is_alone_serves_its_own_view_and_what_exists(path):
    assert (await get(alone(), path)).status == 200


@pytest.mark.parametrize(
    "path",
    [
        *("catalog/services?", "catalog/services?filter=ServiceName==web", "catalog/nodes?"),
        *("catalog/datacenters?", f"{ALL_CHECKS}?", "health/state/passing?"),
        *(f"{WEB}?index=1&wait=1s", "catalog/service/web?index=1&wait=1s"),
    ],
)
@in_virtual_time
async def test_agent_lists_nothing_before_it_has_reached_a_peer(path):
    agent = restarted()
    for more in "", "&stale", "&uncounted":
        answer = await get(agent, path + more)
        assert (answer.status, "reaches no peer" in answer.text) == (500, True)
    assert (await get(agent, f"{path}&local-view")).status == 200
    # The peer has restarted too, so the catalog is still partial.
    agent.readiness.change(Sync.PARTIAL)
    assert (await get(agent, path)).status == 200


@pytest.mark.parametrize(
    "path",
    [
        *(WEB, f"{WEB}?stale", f"{WEB}?index=0", "catalog/service/web", "internal/ui/services"),
        *(f"{WEB}?{one}&index=1&wait=1s" for one in ("passing", "usable", "routed")),
    ],
)
@in_virtual_time
async def test_lookup_finds_the_own_instance_before_the_agent_has_reached_a_peer(path):
    assert len((await get(restarted(), path)).json) == 1


@pytest.mark.parametrize("path", [WEB, "catalog/service/web"])
@in_virtual_time
async def test_watcher_that_has_the_short_list_already_follows_the_own_host(path):
    agent = restarted()
    index = (await get(agent, path)).headers["X-Consul-Index"]
    assert (await get(agent, f"{path}?index={index}&wait=1s")).status == 200
    add_instance(agent, NODE_ID, status="warning")
    for given, status in (
        (agent.view.startup_index, 500),
        (index, 200),
        (agent.view.index, 200),
        (agent.view.index + 1, 500),
    ):
        assert (await get(agent, f"{path}?index={given}&wait=1s")).status == status
