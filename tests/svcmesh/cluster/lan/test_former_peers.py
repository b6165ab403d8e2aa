"""Which members of its former cluster a restarted agent waits for."""

import asyncio

import pytest

from svcmesh.catalog.readiness import Doubt
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Compare, SyncPhase
from svcmesh.cluster.common.peers import LAN_FILES
from svcmesh.cluster.lan.former_peers import MOVED_S
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    LEFT,
    LanAgent,
    client,
    peers_file,
    server,
)

SILENT_S = ReplicaConfig().silent_s


async def restarted(*, has_left=False, servers="s"):
    """Start a client agent that knew the server `s` and the client `c`."""
    saved = peers_file("s", "c", servers=servers, has_left=has_left)
    return await LanAgent({LAN_FILES.peers: saved}, server=False).start()


@in_virtual_time
@pytest.mark.parametrize(
    ("member", "servers", "missing"),
    [
        (server("s"), "s", ""),
        (server("s", FAILED), "s", "s"),
        (server("s", LEFT), "", ""),
        (server("s", svcmesh=None), "", ""),
        (client("s"), "", ""),
        (server("t"), "st", "s"),
        (server("t", FAILED), "s", "s"),
        (server("me"), "s", "s"),
    ],
)
async def test_server_is_remembered_until_it_leaves_or_changes_its_role(member, servers, missing):
    agent = await restarted()
    agent.gossip.see(member)
    assert (agent.state.servers, agent.lan.missing_servers()) == (set(servers), set(missing))
    assert agent.catalog.replica.awaited_servers == (("s",) if servers else ())


@in_virtual_time
@pytest.mark.parametrize("has_left", [False, True])
async def test_catalog_waits_until_every_former_peer_is_force_left(has_left):
    agent = await restarted(has_left=has_left)
    await asyncio.sleep(SILENT_S + 1)
    agent.pool.force_leave("s", prune=False)
    assert agent.pool.missing_peers() == ["c"]
    assert agent.catalog.readiness.doubt is Doubt.PARTIAL
    agent.pool.force_leave("c", prune=False)
    assert agent.catalog.readiness.doubt is None


@in_virtual_time
async def test_force_leave_does_not_forget_a_server_that_stays_alive():
    agent = await restarted()
    agent.gossip.see(server("s"))
    agent.pool.force_leave("s", prune=False)
    assert agent.state.servers == {"s"}


@in_virtual_time
@pytest.mark.parametrize(
    ("seen", "doubt"), [([client("c"), client("c", LEFT)], None), ([], Doubt.PARTIAL)]
)
async def test_new_agent_stops_waiting_for_a_catalog_only_after_meeting_a_peer(seen, doubt):
    agent = await LanAgent(retry_join=("c",)).start()
    agent.gossip.see(*seen)
    await asyncio.sleep(SILENT_S + 1)
    assert agent.catalog.readiness.doubt is doubt


@in_virtual_time
async def test_force_leave_of_every_former_peer_does_not_end_the_first_wait_for_a_sync():
    agent = await restarted()
    for name in "sc":
        agent.pool.force_leave(name, prune=False)
    assert agent.catalog.readiness.doubt is Doubt.SYNCING


@in_virtual_time
@pytest.mark.parametrize(
    ("servers", "peer_phase", "missing"),
    [("s", SyncPhase.READY, ""), ("s", None, "cs"), ("", SyncPhase.PARTIAL, "cst")],
)
async def test_peers_from_before_a_leave_are_missing_until_the_catalog_is_complete(
    servers, peer_phase, missing
):
    agent = await restarted(has_left=True, servers=servers)
    agent.catalog.peer_phase = peer_phase
    agent.gossip.see(client("new"))
    agent.catalog.hear("new", Compare(0, phase=SyncPhase.PARTIAL, awaited_servers=("t",)))
    await asyncio.sleep(SILENT_S)
    assert agent.pool.missing_peers() == list(missing)


@in_virtual_time
async def test_remembered_peers_are_saved_after_the_sync():
    agent = await restarted(has_left=True)
    agent.gossip.see(client("new"))
    agent.state.note_change.reset_mock()
    await asyncio.sleep(1)
    agent.state.note_change.assert_called()


@in_virtual_time
async def test_agent_that_has_moved_forgets_the_former_peers_that_do_not_follow():
    agent = await restarted()
    agent.gossip.see(server("new", store="1:b"), client("c"))
    await asyncio.sleep(MOVED_S - 1)
    agent.gossip.reap_recalled.assert_called_once()
    assert agent.pool.missing_peers() == ["s"]
    agent.state.note_change.reset_mock()
    await asyncio.sleep(2)
    assert (agent.pool.missing_peers(), agent.gossip.dialed.keys()) == ([], {"new", "c"})
    agent.state.note_change.assert_called()


@in_virtual_time
async def test_pending_work_does_not_fail_after_the_agent_has_left(caplog):
    agent = await restarted()
    agent.gossip.see(server("new", store="1:b"))
    await agent.pool.leave()
    await asyncio.sleep(2 * MOVED_S)
    assert "ERROR" not in caplog.text
