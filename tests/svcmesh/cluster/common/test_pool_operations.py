"""The operations that the LAN and WAN pools share, and the state that they save."""

import asyncio
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from gossip.serf.removals import Cause, Removal
from svcmesh.cluster.common.peers import LAN_FILES
from svcmesh.cluster.common.pool import BROADCAST_WAIT_S
from svcmesh.errors import UnknownMemberError
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    ALIVE,
    FAILED,
    LEFT,
    LanAgent,
    client,
    peers_file,
    server,
)


async def saved_files(agent):
    return await run_sliced(agent.state.plan(has_left=False))


@in_virtual_time
async def test_pool_that_has_not_started_is_empty_and_saves_nothing():
    agent = LanAgent({LAN_FILES.peers: peers_file("s", servers="s")})
    agent.pool.send_payload("s", b"dropped")
    assert (agent.pool.members(), agent.pool.present_count(), agent.pool.missing_peers()) == (
        (),
        0,
        [],
    )
    assert (agent.state.counted(), await saved_files(agent)) == (None, {})


@in_virtual_time
async def test_leaving_keeps_what_a_later_start_needs():
    agent = await LanAgent().start()
    gossip, state = agent.gossip, agent.state
    gossip.see(client("c"))
    assert state.counted() == (gossip.clocks, gossip.incarnation)
    await agent.pool.leave()
    assert (gossip.leave.called, gossip.close.called, agent.pool.is_started) == (True, True, False)
    assert (state.known_peers, state.clocks) == (gossip.peers(), gossip.clocks)
    assert state.incarnation > gossip.incarnation


@in_virtual_time
async def test_address_is_saved_only_once_another_member_has_joined():
    agent = await LanAgent().start()
    agent.gossip.see(agent.gossip.local, client("failed", FAILED))
    assert LanAgent(await saved_files(agent)).state.former_address is None
    agent.gossip.see(client("c"))
    assert LanAgent(await saved_files(agent)).state.former_address == agent.gossip.local.address


@in_virtual_time
async def test_peers_are_saved_with_their_node_ids_if_they_have_any():
    agent = await LanAgent().start()
    assert LAN_FILES.peers not in await saved_files(agent)
    agent.gossip.see(server("s"), client("serf", id=None))
    state = LanAgent(await saved_files(agent)).state
    assert (state.node_ids, state.server_addresses) == ({"s": "id-s"}, {"s": ("10.0.0.1", 8301)})


@in_virtual_time
@pytest.mark.parametrize(("restarted_utc", "age_s"), [(1060, 60), (900, 0)])
async def test_removal_ages_during_a_restart_unless_the_clock_was_set_back(restarted_utc, age_s):
    agent, removal = await LanAgent().start(), Removal(1, "old", 1, Cause.PRUNED)
    agent.gossip.reconciler.removals.add(removal, at=0)
    with patch("time.time", lambda: 1000):
        files = await saved_files(agent)
    with patch("time.time", lambda: restarted_utc):
        agent = await LanAgent(files).start()
    assert list(agent.gossip.reconciler.removals) == [(removal, pytest.approx(-age_s, abs=1))]


@in_virtual_time
async def test_empty_value_removes_a_tag_and_an_unchanged_one_is_not_gossiped():
    agent = await LanAgent().start()
    before = agent.gossip.local.tags
    agent.pool.set_tag("note", "1")
    assert agent.gossip.local.tags == before | {"note": "1"}
    agent.pool.set_tag("note", "")
    assert agent.gossip.local.tags == before
    agent.gossip.set_tags = pytest.fail
    agent.pool.set_tag("note", "")


@in_virtual_time
@pytest.mark.parametrize(
    ("seconds", "peer", "tag"), [(2.5, ALIVE, "3"), (0, ALIVE, None), (2.5, FAILED, None)]
)
async def test_restart_is_announced_only_to_live_peers_and_gets_time_to_spread(seconds, peer, tag):
    agent = await LanAgent().start()
    agent.gossip.see(client("c", peer))
    await agent.pool.announce_restart(seconds)
    assert agent.gossip.local.tags.get("away") == tag
    assert asyncio.get_running_loop().time() == (BROADCAST_WAIT_S if tag else 0)


@in_virtual_time
async def test_force_leave_accepts_only_members_and_former_peers():
    agent = await LanAgent({LAN_FILES.peers: peers_file("former")}).start()
    agent.gossip.see(client("left", LEFT))
    removed = {}
    agent.pool.on_force_leave = removed.__setitem__
    agent.state.note_change.reset_mock()
    for name in "left", "former":
        agent.pool.force_leave(name, prune=True)
    with pytest.raises(UnknownMemberError):
        agent.pool.force_leave("former", prune=True)
    assert removed == {"left": True, "former": False}
    agent.state.note_change.assert_called()


@in_virtual_time
async def test_failed_member_is_found_by_its_name_in_any_case():
    agent = await LanAgent().start()
    agent.gossip.see(client("Web", FAILED), client("db"))
    assert [agent.pool.failed_name(name) for name in ("wEB", "db")] == ["Web", None]


@in_virtual_time
@pytest.mark.parametrize(
    ("udp", "tcp", "answers"), [(0.1, None, True), (None, 0.1, True), (None, None, False)]
)
async def test_member_answers_pings_if_either_protocol_reaches_it(udp, tcp, answers):
    agent = await LanAgent().start()
    agent.gossip.diagnose.return_value = SimpleNamespace(udp_rtt_s=udp, tcp_rtt_s=tcp)
    assert await agent.pool.answers_pings("c") is answers
