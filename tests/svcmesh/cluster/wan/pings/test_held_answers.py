"""The requests of a client agent while its servers do not hear a datacenter, in virtual time."""

import asyncio
from collections import Counter

import pytest

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.cluster.wan.messages import AwaitSilence
from svcmesh.cluster.wan.pings import held_answers
from svcmesh.cluster.wan.pings.held_answers import HOLD_S, HeldAnswers
from svcmesh.cluster.wan.pings.paths import WanPaths
from svcmesh.cluster.wan.pings.silence import IN_USE_S, SILENT_S
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.wan.scripted_servers import REMOTE, ScriptedPool
from tests.svcmesh.cluster.wan.virtual_datacenters import address, now, run


def count_requests(world):
    """Return a counter of the client's further requests, by server."""
    sent, call = Counter(), world.pools["client"].call

    def counting(to, request, **options):
        sent[to[0]] += 1
        return call(to, request, **options)

    world.pools["client"].call = counting
    return sent


async def keep_using(world, seconds, datacenter="DC2"):
    for _ in range(int(seconds)):
        world.client.is_silent(datacenter)
        await asyncio.sleep(1)


async def lose_wan(world):
    world.cut_wan(900)
    await keep_using(world, 10)


@pytest.mark.parametrize(("datacenter", "is_cut_off"), [("DC2", True), ("unknown", False)])
def test_each_server_gets_one_request_a_minute(datacenter, is_cut_off):
    async def scenario(world):
        world.cut_wan(900)
        await keep_using(world, 10, datacenter)
        sent = count_requests(world)
        await keep_using(world, 2 * HOLD_S, datacenter)
        assert sent == {"a": 2, "b": 2}
        assert world.client.is_cut_off(datacenter) == is_cut_off

    run(scenario)


def test_queries_end_when_the_datacenter_is_no_longer_used():
    async def scenario(world):
        await lose_wan(world)
        await asyncio.sleep(IN_USE_S + 2 * HOLD_S)
        assert not world.client.is_cut_off("dc2")

    run(scenario)


def test_answers_beyond_the_limit_are_polled(monkeypatch):
    async def scenario(world):
        await lose_wan(world)
        sent = count_requests(world)
        await keep_using(world, 10)
        assert (list(sent.values()), world.client.is_cut_off("dc2")) == ([10], False)

    monkeypatch.setattr(held_answers, "HELD_MAX", 1)
    run(scenario)


@pytest.mark.parametrize("event", ["retirement", "restart", "loss of the servers"])
def test_silent_datacenter_is_cut_off_only_while_the_local_servers_confirm_it(event):
    async def scenario(world):
        await lose_wan(world)
        assert world.client.is_cut_off("dc2")
        if event == "retirement":
            world.datacenters = lambda: ["dc1"]
        else:
            for name in "ab":
                world.host(name).kill()
                if event == "restart":
                    world.start(name)
        await asyncio.sleep(2)
        assert (world.client.is_silent("dc2"), world.client.is_cut_off("dc2")) == (True, False)

    run(scenario)


def test_failed_read_starts_no_pings_and_the_link_is_not_measured():
    async def scenario(world):
        await lose_wan(world)
        with pytest.raises(UnreachableError):
            await world.read("client")
        await asyncio.sleep(11)
        sent = count_requests(world)
        world.client.round_trip_s("dc2")
        await asyncio.sleep(10)
        assert not sent

    run(scenario)


def test_server_holds_a_query_no_longer_than_its_timeout():
    async def scenario(world):
        request, sent_at = AwaitSilence("unknown", 0.0, hold_s=900), now()
        answer = await world.pools["client"].call(address("a"), request, timeout_s=5, grace_s=1)
        assert (answer, round(now() - sent_at)) == (None, 5)

    run(scenario)


@in_virtual_time
@pytest.mark.parametrize(("unanswered_s", "known"), [(0, None), (2 * SILENT_S, True)])
async def test_response_to_a_ping_ends_a_held_query_at_once(unanswered_s, known):
    paths = WanPaths(pool := ScriptedPool())
    paths.update(["dc2"])
    paths["dc2"].note_ping([REMOTE], 0.1)
    await asyncio.sleep(unanswered_s)
    query = asyncio.create_task(paths.next_state("dc2", HOLD_S, known=known))
    await asyncio.sleep(1)
    pool.received_bytes = lambda *_: 1
    paths.note_response("dc2")
    assert await asyncio.wait_for(query, 0.01) is False


@in_virtual_time
@pytest.mark.parametrize(("answer", "call_count"), [(False, 1), (True, 2), (None, 2)])
async def test_unused_answer_is_held_once_unless_the_server_hears_the_datacenter(
    answer, call_count
):
    held = HeldAnswers(pool := ScriptedPool(a=[answer, (HOLD_S, answer)]))
    assert await held.ask(address("a"), "dc2", timeout_s=1) is answer
    await asyncio.sleep(3 * HOLD_S)
    assert (len(pool.calls), len(asyncio.all_tasks())) == (call_count, 1)


@in_virtual_time
async def test_query_keeps_waiting_if_a_change_is_undone_before_it_wakes():
    paths = WanPaths(pool := ScriptedPool())
    paths.update(["dc2"])
    paths["dc2"].note_ping([REMOTE], 0.1)
    query, sent_at = asyncio.create_task(paths.next_state("dc2", HOLD_S, known=None)), now()
    await asyncio.sleep(1)
    pool.received_bytes = lambda *_: 1
    paths.note_response("dc2")
    paths.update([])
    assert (await query, round(now() - sent_at)) == (None, HOLD_S)
