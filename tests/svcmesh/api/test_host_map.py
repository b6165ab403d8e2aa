"""`/v1/agent/map`: the states of hosts, and the changes since a cursor."""

import pytest

from gossip.serf.events import MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from svcmesh.api import host_map
from svcmesh.catalog.records import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    CheckRecord,
    Locality,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    OwnNode,
)
from svcmesh.diagnostics import hosts
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, external
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import member

MAP = "/v1/agent/map"
VERDICT = "declared failed by n2"


@pytest.fixture(autouse=True)
def _refresh_on_every_request(monkeypatch):
    monkeypatch.setattr(host_map, "AGE_S_MAX", 0.0)


def set_member(agent, name, status=MemberStatus.ALIVE, **tags):
    others = [one for one in agent.table if one.name != name]
    agent.table = [*others, member(name, status, **{"svcmesh": "1.4.0"} | tags)]


def join(agent, name, **tags):
    """Add a host in zone `a` that runs the service `web`."""
    set_member(agent, name, **tags)
    agent.view.apply(NodeBound(NodeId(name), name, is_alive=True))
    record = NodeRecord(name, "10.0.0.1", "dc1", meta={"rack": "r7"}, locality=Locality("eu", "a"))
    for body in (record, ServiceRecord("web", "web")):
        agent.change(OwnNode(NodeId(name)), body)


def check(status, check_id="c", service="web", **fields):
    record = CheckRecord(
        check_id, "Disk", status, service_id=service, service_name=service, **fields
    )
    return lambda agent: agent.change(OwnNode(NodeId("h")), record)


def fail(agent):
    (known,) = (one for one in agent.table if one.name == "h")
    set_member(agent, "h", MemberStatus.FAILED, **known.tags)
    agent.view.apply(NodeHealthChanged(NodeId("h"), is_alive=False))


def leave(agent):
    set_member(agent, "h", MemberStatus.LEFT)
    agent.view.apply(NodeUnbound(NodeId("h")))


def suspect(agent):
    agent.lan.suspects.append("h")


def lose_all_peers(agent):
    agent.readiness.note_peers(are_lost=True, is_leader=False, heard_at=0.0)


def tagged(**tags):
    return lambda agent: set_member(agent, "h", **tags)


maintain = check("critical", NODE_MAINTENANCE, "", notes="new disk")
maintain_web = check("critical", f"{SERVICE_MAINTENANCE_PREFIX}web")
refuse = check("critical", output="refused")


async def read(client, **params):
    found = (await client.get(f"{MAP}?{'&'.join(map('='.join, params.items()))}")).json
    return found | {"Hosts": {one["Name"]: one for one in found["Hosts"]}}


async def test_host_has_the_fields_by_which_the_map_groups_it(client, agent):
    join(agent, "h", role="consul")
    assert (await read(client))["Hosts"]["h"] == {
        "Name": "h", "State": "alive", "Role": "server", "Version": "1.4.0", "Address": "10.0.0.1",
        "Region": "eu", "Zone": "a", "Meta": {"rack": "r7"},
    }  # fmt: skip


@pytest.mark.parametrize(
    ("steps", "state", "reason"),
    [
        ([suspect], "suspected", VERDICT),
        ([tagged(**{AWAY_TAG: "10"}), suspect], "suspected", "its agent is restarting"),
        ([refuse, fail], "failed", VERDICT),
        ([leave], "left", "left the cluster"),
        ([refuse], "failing", "web: refused"),
        ([refuse, check("critical", "d")], "failing", "web: refused (and 1 more)"),
        (
            [check("critical", type="ttl")],
            "failing",
            "web: TTL check is waiting for a passing report",
        ),
        ([check("warning", service="", output="91%")], "warning", "Disk: 91%"),
        ([refuse, maintain_web], "alive", None),
        ([refuse, maintain, fail], "maintenance", f"new disk; it has failed: {VERDICT}"),
        (
            [tagged(role="consul"), maintain, fail],
            "failed",
            f"{VERDICT}; it is in maintenance: new disk",
        ),
        ([fail, lose_all_peers], "unknown", "this agent cannot reach any other agent"),
        ([suspect, lose_all_peers], "unknown", "this agent cannot reach any other agent"),
    ],
)
async def test_each_change_reaches_a_client_with_a_cursor(client, agent, steps, state, reason):
    join(agent, "h")
    found = await read(client)
    for step in steps:
        step(agent)
        found = await read(client, since=found["Cursor"])
    host = found["Hosts"]["h"]
    assert (host["State"], host.get("Reason"), host["Zone"]) == (state, reason, "a")


async def test_cursor_omits_unchanged_hosts_and_reports_removed_ones(client, agent):
    join(agent, "h")
    first = await read(client)
    assert (first["Full"], [*first["Hosts"]]) == (True, ["n1", "h"])
    assert await read(client, since=first["Cursor"]) == first | {"Full": False, "Hosts": {}}

    leave(agent)
    agent.table.pop()
    gone = await read(client, since=first["Cursor"])
    assert gone["Hosts"] == {"h": {"Name": "h", "Removed": True}}
    assert [*(await read(client))["Hosts"]] == ["n1"]

    join(agent, "h")
    assert (await read(client, since=first["Cursor"]))["Hosts"]["h"]["State"] == "alive"


async def test_client_that_missed_forgotten_removals_gets_the_whole_list(
    client, agent, monkeypatch
):
    monkeypatch.setattr(hosts, "REMOVED_MAX", 1)
    monkeypatch.setattr(hosts, "FULL_SCAN_S", 0.0)
    set_member(agent, "a")
    set_member(agent, "b")
    cursors = []
    for _ in range(2):
        cursors.append((await read(client))["Cursor"])
        agent.table.pop()
    assert [(await read(client, since=one))["Full"] for one in cursors] == [True, False]


@pytest.mark.parametrize("ending", ["", "x", "99", "%C2%B2", "9" * 5000])
async def test_malformed_or_future_cursor_gets_the_whole_list(client, ending):
    scope, _, _ = (await read(client))["Cursor"].partition("-")
    assert (await read(client, since=f"{scope}-{ending}"))["Full"]


async def test_cursor_of_another_process_gets_the_whole_list(client, agent):
    async with serving(agent) as restarted:
        assert (await read(restarted, since=(await read(client))["Cursor"]))["Full"]


async def test_external_node_without_checks_is_unknown(client, agent):
    external(agent, "db")
    host = (await read(client))["Hosts"]["db"]
    assert (host["Role"], host["State"]) == ("external", "unknown")


async def test_node_that_changes_the_case_of_its_name_is_listed_once(client, agent, monkeypatch):
    monkeypatch.setattr(hosts, "FULL_SCAN_S", 0.0)
    for name in ("db", "DB"):
        agent.change(ExternalNode("db"), NodeRecord(name, "10.0.0.1", "dc1"))
        assert [*(await read(client))["Hosts"]] == ["n1", name]


async def test_consul_agent_without_a_catalog_node_is_listed(client, agent):
    agent.table.append(member("old", build="1.8.7:abc"))
    host = (await read(client))["Hosts"]["old"]
    assert (host["State"], host["Version"]) == ("alive", "Consul 1.8.7")


async def test_token_sees_only_readable_hosts_and_services(monkeypatch):
    monkeypatch.setattr(hosts, "FULL_SCAN_S", 0.0)
    agent = agent_with_acls(Tokens({"all": "node:r:* service:r:*", "h": "node:r:h"}))
    join(agent, "h")
    set_member(agent, "secret")
    refuse(agent)
    async with serving(agent) as client:
        wide, narrow = await read(client, token="all"), await read(client, token="h")
        assert wide["Hosts"]["h"]["State"] == "failing"
        assert {name: one["State"] for name, one in narrow["Hosts"].items()} == {"h": "alive"}

        agent.table.pop()
        assert (await read(client, token="h", since=narrow["Cursor"]))["Hosts"] == {}
        # A tab whose token loses permissions must drop the hosts that it can no longer read.
        assert (await read(client, token="h", since=wide["Cursor"]))["Full"]


async def test_external_node_is_not_said_to_lack_checks_that_the_token_may_not_read():
    agent = agent_with_acls(Tokens({"all": "node:r:* service:r:*", "nodes": "node:r:*"}))
    agent.change(ExternalNode("h"), NodeRecord("h", "10.0.0.1", "dc1"))
    async with serving(agent) as client:
        wide, narrow = await read(client, token="all"), await read(client, token="nodes")
    assert wide["Hosts"]["h"]["Reason"] == "has no agent and no health check"
    assert narrow["Hosts"]["h"]["Reason"].endswith("no health check that your token can read")
