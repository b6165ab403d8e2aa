"""Which servers a request waits for, and when it counts as confirmed."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.catalog.confirmation.messages import CONFIRM_S
from svcmesh.catalog.confirmation.waiting import LEADERSHIP_S
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import IdentityContested
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import RpcTimeoutError
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.confirmation.fakes import (
    FOLLOWER,
    HUNG_S,
    LEADER,
    ROUND_TRIP_S,
    Agent,
    Server,
    now,
)

REFUSED = SvcmeshError("refused")
REQUESTS = {
    "node write": lambda waiting: waiting.confirm(),
    "external write": lambda waiting: waiting.save_external(),
    "read": lambda waiting: waiting.sync_with_leader(),
    "member": lambda waiting: waiting.sync_member("gone"),
}


@pytest.mark.parametrize("kind", REQUESTS)
@in_virtual_time
async def test_request_is_confirmed_only_by_the_leader(kind):
    for agent, is_confirmed in [
        (Agent(Server([FOLLOWER]), Server([LEADER])), True),
        (Agent(Server([REFUSED]), Server([LEADER], 2 * ROUND_TRIP_S)), True),
        (Agent(Server([FOLLOWER]), Server([LEADER], HUNG_S)), False),
        (Agent(Server([FOLLOWER]), verify_leadership=AsyncMock(return_value=True)), True),
        (Agent(Server([FOLLOWER]), verify_leadership=AsyncMock(return_value=False)), False),
        (Agent(), False),
    ]:
        agent.write_external()
        assert await REQUESTS[kind](agent.waiting) is is_confirmed


@in_virtual_time
async def test_server_that_cannot_verify_its_leadership_in_time_confirms_nothing():
    agent = Agent(verify_leadership=partial(asyncio.sleep, HUNG_S, True))
    assert (await agent.waiting.save_external(), now()) == (False, LEADERSHIP_S)


@in_virtual_time
async def test_only_new_records_need_an_exchange():
    agent = Agent(server := Server([LEADER]))
    agent.write_external()
    assert await agent.waiting.wait()
    assert await agent.waiting.wait()
    assert await agent.waiting.confirm()
    assert len(server.exchanges) == 1
    agent.catalog.put_own(ServiceRecord("web", "web"))
    assert await agent.waiting.confirm()
    assert len(server.exchanges) == 2


@in_virtual_time
async def test_request_that_changes_no_external_record_finds_the_leader_once():
    agent = Agent(server := Server([FOLLOWER, LEADER]))
    assert [await agent.waiting.save_external() for _ in range(3)] == [False, True, True]
    assert len(server.exchanges) == 2


@in_virtual_time
async def test_records_of_a_named_node_are_offered_too():
    agent = Agent(Server([LEADER]))
    versions = agent.catalog.replica.versions
    versions.offer = Mock(wraps=versions.offer)
    assert await agent.waiting.confirm("other")
    versions.offer.assert_called_with(["other"])


@in_virtual_time
async def test_hung_follower_does_not_delay_a_request_for_the_leader():
    agent = Agent(Server([FOLLOWER], HUNG_S), Server([LEADER]))
    assert (await agent.waiting.confirm(), now()) == (True, ROUND_TRIP_S)


@in_virtual_time
async def test_only_the_known_leader_is_asked_until_it_steps_down():
    old, new = Server([LEADER, LEADER, FOLLOWER]), Server([FOLLOWER, LEADER])
    waiting = Agent(old, new).waiting
    for calls_of_new in (1, 1, 2):
        assert await waiting.sync_with_leader()
        assert len(new.exchanges) == calls_of_new
    assert now() == 4 * ROUND_TRIP_S


@pytest.mark.parametrize("response", [FOLLOWER, RpcTimeoutError()], ids=["responsive", "lagging"])
@in_virtual_time
async def test_other_exchanges_change_which_server_is_asked_only_if_they_time_out(response):
    old, new = Server([LEADER, response]), Server([FOLLOWER])
    waiting = Agent(old, new).waiting
    await waiting.sync_with_leader()
    await waiting.sync_with_servers()
    is_lagging = response is not FOLLOWER
    (new if is_lagging else old).responses = [LEADER]
    assert await waiting.sync_with_leader()
    assert len(new.exchanges) == (3 if is_lagging else 2)


@in_virtual_time
async def test_only_the_first_request_after_the_loss_of_a_leader_waits_for_an_election():
    server = Server([FOLLOWER, LEADER, FOLLOWER])
    waiting = Agent(server).waiting
    for is_synced, has_ever_synced, wait_s in [
        (False, False, ROUND_TRIP_S),
        (True, True, ROUND_TRIP_S),
        (False, True, CONFIRM_S),
        (False, True, ROUND_TRIP_S),
    ]:
        started_at = now()
        assert await waiting.sync_with_leader() is is_synced
        assert (waiting.has_synced_with_leader, now() - started_at) == (has_ever_synced, wait_s)
        await asyncio.sleep(1)
    assert len(server.exchanges) < CONFIRM_S / ROUND_TRIP_S / 2


@in_virtual_time
async def test_request_outlasts_a_short_election():
    waiting = Agent(Server([LEADER, FOLLOWER, FOLLOWER, FOLLOWER, LEADER])).waiting
    assert [await waiting.sync_with_leader() for _ in range(2)] == [True, True]


@pytest.mark.parametrize("are_servers_alive", [True, False])
@in_virtual_time
async def test_no_election_is_awaited_if_a_server_lags_or_none_is_alive(are_servers_alive):
    agent = Agent(Server([LEADER, RpcTimeoutError()]), Server([FOLLOWER]))
    assert await agent.waiting.sync_with_leader()
    if not are_servers_alive:
        agent.alive.clear()
    assert not await agent.waiting.sync_with_leader()
    assert now() <= 3 * ROUND_TRIP_S


@in_virtual_time
async def test_servers_confirm_an_external_write_while_the_disk_saves_it():
    agent = Agent(Server([LEADER]))
    agent.catalog.flush = partial(asyncio.sleep, 2 * ROUND_TRIP_S)
    agent.write_external()
    assert (await agent.waiting.save_external(), now()) == (True, 2 * ROUND_TRIP_S)


@in_virtual_time
async def test_leader_numbers_its_own_instances():
    agent = Agent(verify_leadership=AsyncMock(return_value=True))
    agent.write_external("db")
    agent.catalog.put_external("db", ServiceRecord("web-1", "web", create_index=5))
    agent.catalog.put_own(ServiceRecord("web-2", "web", create_index=2))
    assert await agent.waiting.claim(["web-2"]) == (True, {"web-2": 6})


@in_virtual_time
async def test_member_sync_skips_lagging_servers_and_can_reuse_an_exchange():
    waiting = Agent(Server([LEADER]), Server([FOLLOWER], HUNG_S)).waiting
    await waiting.confirm()
    await asyncio.sleep(CONFIRM_S)
    for has_exchanged, wait_s in [(True, 0), (False, ROUND_TRIP_S)]:
        started_at = now()
        assert await waiting.sync_member("gone", has_exchanged=has_exchanged)
        assert now() - started_at == wait_s


@in_virtual_time
async def test_agent_that_has_relayed_an_answer_is_ready_after_a_fetch_from_all_servers():
    servers = Server([LEADER]), Server([FOLLOWER], 0.5)
    readiness = Agent(*servers).catalog.readiness
    readiness.has_served = False
    readiness.note_server_answer()
    readiness.change(Sync.COMPLETE)
    assert (await readiness.wait(5), now()) == (True, 0.5)
    assert all(server.exchanges[0].reads_all for server in servers)


@pytest.mark.parametrize("name", ["s1", "s2"])
@in_virtual_time
async def test_read_goes_to_a_named_server_that_has_confirmed_the_agents_records(name):
    servers = {"s1": Server([REFUSED]), "s2": Server([REFUSED]), "s3": Server([LEADER])}
    read = partial(Agent(*servers.values()).waiting.call_after_own_writes, timeout_s=1)
    with pytest.raises(SvcmeshError, match="not confirmed"):
        await read({"s1", "s2"}, "request")
    servers[name].responses = [FOLLOWER]
    assert [await read({"s1", "s2"}, "request") for _ in range(3)] == [name] * 3
    assert len(servers[name].exchanges) == 2


@pytest.mark.parametrize(
    ("attribute", "value"),
    [("has_published", False), ("lost_identity", IdentityContested("name", "agent", "agent", "x"))],
)
@in_virtual_time
async def test_read_goes_to_no_server_while_the_agents_records_are_unpublished(attribute, value):
    agent = Agent(Server([LEADER]))
    setattr(agent.catalog, attribute, value)
    with pytest.raises(SvcmeshError, match="not published"):
        await agent.waiting.call_after_own_writes({"s1"}, "request", timeout_s=1)
