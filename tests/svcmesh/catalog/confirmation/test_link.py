"""The exchanges with one server: what they carry, when they repeat, and which requests wait."""

import asyncio
from itertools import permutations
from unittest.mock import AsyncMock, call

import pytest
from msgspec.structs import replace

from svcmesh.catalog.confirmation.link import Needs
from svcmesh.catalog.confirmation.messages import CONFIRM_S, Confirmation, MembersVersion
from svcmesh.catalog.records import ELEMENTS_MAX, ServiceRecord
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import Summary, Want
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import RpcTimeoutError
from svcmesh.net.rpc.token_context import TOKEN
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.confirmation.fakes import HUNG_S, LEADER, Agent, Server, now

UNFETCHED = (Summary(True, Origin("other", 1), 1, 0, 0, 0),)
OTHER_MEMBERS = replace(LEADER, members=MembersVersion(2, 1))


def test_shared_exchange_meets_the_needs_of_both_requests_in_either_order():
    needs = {"leader": True, "reads_all": True, "insists": True}
    needs |= {"claims": ["web"], "on_raised": [print], "nodes": ["n1"]}
    for pair in permutations(needs.items(), 2):
        shared = Needs()
        for name, value in pair:
            shared.add(Needs(**{name: value}))
        assert shared == Needs(**dict(pair))


@in_virtual_time
async def test_only_reads_and_claims_ask_for_records():
    waiting = Agent(server := Server([LEADER])).waiting
    await waiting.confirm()
    await waiting.sync_with_leader()
    await waiting.claim(["web"] * (ELEMENTS_MAX + 1))
    sent = [(bool(one.buckets), one.reads_all, len(one.claims)) for one in server.exchanges]
    assert sent == [(False, False, 0), (True, True, 0), (True, False, ELEMENTS_MAX)]


@in_virtual_time
async def test_missing_records_are_sent_by_datagram_and_by_stream_in_turn():
    wants = (Want(False, Origin("agent", 1), 0, None),)
    agent = Agent(Server([Confirmation(missing=wants)] * 3 + [LEADER]))
    assert await agent.waiting.confirm()
    expected = [call("s1", wants, by_stream=by_stream) for by_stream in (False, True, False)]
    assert agent.catalog.send_records.mock_calls == expected


@in_virtual_time
async def test_only_unconfirmed_records_are_sent_ahead_of_the_broadcast_tree():
    agent = Agent(Server([LEADER]))
    agent.write_external()
    await agent.waiting.confirm()
    for number in range(100):
        agent.catalog.member_alive(f"n{number}", f"n{number}", is_peer=True)
    agent.catalog.put_own(ServiceRecord("web", "web"))
    await agent.waiting.confirm()
    wants = [Want(False, Origin("agent", 1), 1, None)]
    agent.catalog.send_records.assert_called_once_with("s1", wants, by_stream=False)


@in_virtual_time
async def test_claim_is_made_once_and_keeps_its_number_if_the_fetch_times_out():
    ahead = replace(LEADER, newer=UNFETCHED)
    server = Server([replace(ahead, raised={"web": 7}), ahead])
    assert await Agent(server).waiting.claim(["web"]) == (False, {"web": 7})
    sent = [(one.claims, one.reads_all) for one in server.exchanges[:2]]
    assert sent == [(("web",), False), ((), True)]


@in_virtual_time
async def test_request_behind_a_hung_exchange_is_released_when_that_times_out():
    waiting = Agent(Server([LEADER], HUNG_S)).waiting
    first = asyncio.create_task(waiting.confirm())
    await asyncio.sleep(CONFIRM_S / 2)
    assert (await waiting.confirm(), await first, now()) == (False, False, CONFIRM_S)


@in_virtual_time
async def test_released_claim_is_not_sent_later():
    waiting = Agent(server := Server([RpcTimeoutError(), LEADER], delay_s=0.25)).waiting
    first = asyncio.create_task(waiting.confirm())
    await asyncio.sleep(0.1)
    assert (await waiting.claim(["web"]), await first) == ((False, {}), False)
    await asyncio.sleep(1)
    assert [one.claims for one in server.exchanges] == [(), ()]


@pytest.mark.parametrize("ending", ["response", "error", "failure", "close"])
@in_virtual_time
async def test_timed_out_exchange_repeats_in_the_background_while_the_server_lags(ending):
    agent = Agent(server := Server([RpcTimeoutError()], delay_s=0.25))
    assert not await agent.waiting.sync_with_leader()
    await asyncio.sleep(0.6)
    assert [(one.needs_leader, one.reads_all) for one in server.exchanges] == [(True, True)] * 4
    if ending == "failure":
        agent.alive.clear()
    elif ending == "close":
        await agent.waiting.close()
    else:
        server.responses = [LEADER if ending == "response" else SvcmeshError()]
    await asyncio.sleep(1)
    assert len(server.exchanges) == 4


@pytest.mark.parametrize(
    ("own", "theirs", "sync_count"),
    [
        (MembersVersion(1, 1), MembersVersion(2, 1), 1),
        (MembersVersion(1, 1), MembersVersion(1, 9), 0),
        (MembersVersion(1, 1), None, 0),
        (None, MembersVersion(2, 1), 0),
    ],
)
@in_virtual_time
async def test_only_a_read_syncs_member_lists_and_only_if_they_differ(own, theirs, sync_count):
    agent = Agent(Server([replace(LEADER, members=theirs)]))
    agent.members.version = own
    assert await agent.waiting.confirm()
    agent.members.sync.assert_not_awaited()
    assert await agent.waiting.sync_with_leader()
    assert agent.members.sync.await_count == sync_count


@in_virtual_time
async def test_member_sync_repeats_only_after_a_change_or_for_a_named_member():
    agent = Agent(Server([OTHER_MEMBERS]))
    for revision in (1, 1, 2, 2):
        agent.members.version = MembersVersion(1, revision)
        await agent.waiting.sync_with_leader()
    await agent.waiting.sync_member("gone")
    assert agent.members.sync.mock_calls == [call("s1", ""), call("s1", ""), call("s1", "gone")]


@in_virtual_time
async def test_member_lists_are_not_synced_after_a_failed_exchange():
    agent = Agent(Server([OTHER_MEMBERS, SvcmeshError()]))
    assert await agent.waiting.confirm()
    assert not await agent.waiting.sync_member("gone")
    agent.members.sync.assert_not_awaited()


@in_virtual_time
async def test_requests_that_arrive_together_share_one_exchange():
    waiting = Agent(server := Server([LEADER])).waiting
    assert all(await asyncio.gather(waiting.sync_with_leader(), waiting.confirm()))
    assert [one.reads_all for one in server.exchanges] == [True]


@in_virtual_time
async def test_exchange_does_not_use_the_token_of_the_request_that_started_it():
    agent, tokens = Agent(Server([LEADER])), []
    agent.call = AsyncMock(side_effect=lambda *_, **__: tokens.append(TOKEN.get()) or LEADER)
    TOKEN.set("of-a-client")
    assert await agent.waiting.confirm()
    assert tokens == [None]


@in_virtual_time
async def test_newer_records_are_requested_by_datagram_and_by_stream_in_turn():
    agent = Agent(Server([replace(LEADER, newer=UNFETCHED)] * 2 + [LEADER]))
    assert await agent.waiting.sync_with_leader()
    expected = [call("s1", UNFETCHED, by_stream=by_stream) for by_stream in (False, True)]
    assert agent.catalog.request_records.mock_calls[:2] == expected


@pytest.mark.parametrize("insists", [True, False])
@pytest.mark.parametrize("pause_s", [0.1, 0.3], ids=["before the timeout", "after the timeout"])
@in_virtual_time
async def test_only_an_insisting_request_waits_for_a_lagging_server(pause_s, insists):
    waiting = Agent(Server([RpcTimeoutError(), LEADER], delay_s=0.25)).waiting
    first = asyncio.create_task(waiting.confirm())
    await asyncio.sleep(pause_s)
    assert (await waiting.sync_with_leader(insists=insists), await first) == (insists, False)


@pytest.mark.parametrize(("saved", "is_saved"), [((), False), ((4, 4), False), ((4, 5), True)])
@in_virtual_time
async def test_writes_count_as_saved_only_if_one_server_has_saved_them_all(saved, is_saved):
    agent = Agent(*(Server([]) for _ in saved))
    agent.call = AsyncMock(side_effect=saved)
    assert await agent.waiting.save_on_server(Origin("agent", 1), 5) is is_saved
