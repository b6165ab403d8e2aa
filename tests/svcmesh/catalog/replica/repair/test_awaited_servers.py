"""A client that remembers servers has a partial catalog until it has synced with one."""

import pytest

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import SyncPhase
from svcmesh.catalog.replica.repair.syncing import SyncState


def started(*peers, servers=("s1", "s2"), is_server=False):
    sync = SyncState(
        ReplicaConfig(), peers=lambda: peers, epoch_of=lambda _: 1, expects_peers=True,
        known=servers, servers=servers, is_server=is_server, now=0.0,
    )  # fmt: skip
    for peer in peers:
        sync.meet(peer, now=0.0)
    return sync


def settled(sync, peer, phase):
    sync.note_agreement(peer, phase, now=1.0)
    sync.handle_timer(now=5.0)
    return sync


def partial():
    return settled(started("c"), "c", SyncPhase.PARTIAL)


@pytest.mark.parametrize("phase", SyncPhase)
@pytest.mark.parametrize("peer", ["s1", "c"])
def test_first_sync_needs_a_server_or_a_complete_peer(peer, phase):
    sync = started(peer)
    assert sync.phase is SyncPhase.PARTIAL
    assert settled(sync, peer, phase).is_ready
    assert sync.is_partial is (peer == "c" and phase is not SyncPhase.READY)


def test_client_keeps_syncing_while_its_server_is_alive():
    assert not settled(started("c", "s1"), "c", SyncPhase.PARTIAL).is_ready


@pytest.mark.parametrize("phase", SyncPhase)
def test_partial_client_waits_until_a_returning_server_has_finished_its_sync(phase):
    is_syncing = phase in (SyncPhase.STARTING, SyncPhase.MEETING)
    assert settled(partial(), "s1", phase).is_partial is is_syncing


@pytest.mark.parametrize(("known", "phase"), [(["s2"], SyncPhase.READY), ([], SyncPhase.PARTIAL)])
def test_only_a_server_that_remembers_its_cluster_ignores_a_partial_peer(known, phase):
    sync = started("c", servers=known, is_server=True)
    assert settled(sync, "c", SyncPhase.PARTIAL).phase is phase


def test_wait_ends_when_all_servers_are_removed_but_not_when_they_are_reaped():
    sync = partial()
    sync.forget_server("s1")
    sync.forget("s2")
    sync.note_awaited_servers(["s1", "s2"])
    assert (sync.is_partial, sync.awaited_servers) == (True, ("s2",))
    sync.forget_server("s2")
    assert sync.phase is SyncPhase.READY


@pytest.mark.parametrize("phase", [SyncPhase.PARTIAL, SyncPhase.READY])
def test_new_agent_awaits_the_servers_of_a_peer_unless_it_has_synced(phase):
    sync = settled(started("c", servers=()), "c", phase)
    sync.note_awaited_servers(["s1"])
    sync.forget("c")
    assert sync.phase is phase
    assert bool(sync.awaited_servers) is sync.is_partial


@pytest.mark.parametrize("is_isolated", [False, True])
def test_leadership_completes_the_catalog_unless_the_agent_is_isolated(is_isolated):
    sync = partial()
    sync.handle_timer(now=60.0 if is_isolated else 6.0)
    sync.note_leadership()
    assert sync.is_partial is is_isolated
