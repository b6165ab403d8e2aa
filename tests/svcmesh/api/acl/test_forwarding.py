"""An ACL write returns once it is in effect on the agent that received it."""

import asyncio

import pytest

from svcmesh.api.acl.forwarding import CATCH_UP_S, GLOBAL_INDEX, URGENT_INDEX
from svcmesh.api.common.forwarded_messages import PackedResponse
from svcmesh.api.components import AclReplicationStatus
from svcmesh.net.rpc.token_context import TOKEN
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.direct import now
from tests.svcmesh.api.secured import ROOT


@pytest.fixture
def observed(leader):
    """The ACL indexes that the agent's resolver was told to catch up with."""
    indexes = []

    async def observe_write(index):
        indexes.append(index)

    leader.agent.acl_resolver.observe_write = observe_write
    return indexes


def follow(agent, status, index):
    """Make `agent` forward requests to a leader that responds with `status` and the ACL `index`."""
    response = PackedResponse(status, {URGENT_INDEX: index, GLOBAL_INDEX: index}, b"", "")
    agent.store.is_leader = False
    agent.store.forward = lambda *_, **__: asyncio.sleep(0, response)


@pytest.mark.parametrize(("header", "index"), [("7", 7), ("", 0), ("-1", 0), (20 * "9", 0)])
async def test_client_agent_catches_up_with_the_leaders_index(leader, observed, header, index):
    follow(leader.agent, 200, header)
    assert (await leader.call("PUT", "role")).headers == {}
    assert observed == [index]


@pytest.mark.parametrize(
    ("method", "path", "status"), [("GET", "roles", 200), ("PUT", "role", 500)]
)
async def test_reads_and_failed_writes_wait_for_nothing(leader, observed, method, path, status):
    follow(leader.agent, status, "7")
    assert (await leader.call(method, path)).status == status
    assert observed == []


async def test_server_reports_its_indexes_only_to_other_agents(leader, observed):
    leader.agent.store.is_server = True
    TOKEN.set(ROOT)
    answer = await leader.api.call("PUT", "/v1/acl/role", {"Name": "a"}, origin="n2")
    index = answer.json["ModifyIndex"]
    assert answer.headers[URGENT_INDEX] == answer.headers[GLOBAL_INDEX] == str(index)
    assert observed == [index]
    assert URGENT_INDEX not in (await leader.call("PUT", "role", {"Name": "b"})).headers


@pytest.mark.parametrize(
    ("change", "after_s", "round_trip_s", "waited_s"),
    [
        pytest.param(("index", 7), 1, 0, 1, id="replicated"),
        pytest.param(("index", 6), 1, 0, CATCH_UP_S, id="still behind"),
        pytest.param(("failure", "denied"), 1, 0, 1, id="replication fails"),
        pytest.param(("index", 7), CATCH_UP_S + 1, 0.7, CATCH_UP_S + 1, id="distant primary"),
    ],
)
@in_virtual_time
async def test_secondary_datacenter_waits_a_limited_time_for_replication(
    leader, change, after_s, round_trip_s, waited_s
):
    leader.become_secondary()
    remote = leader.agent.remote
    remote.others["dc0"] = lambda *_: asyncio.sleep(0, [200, {GLOBAL_INDEX: "7"}, b"", ""])
    remote.round_trip_s = lambda _: round_trip_s
    status = leader.agent.acl_replication = AclReplicationStatus()
    asyncio.get_running_loop().call_later(after_s, setattr, status, *change)
    assert (await leader.call("PUT", "role")).status == 200
    assert now() == pytest.approx(waited_s, abs=0.1)


@in_virtual_time
async def test_follower_leaves_the_wait_for_replication_to_its_leader(leader):
    leader.agent.acl_replication = AclReplicationStatus()
    follow(leader.agent, 200, "7")
    assert ((await leader.call("PUT", "role")).status, now()) == (200, 0)
