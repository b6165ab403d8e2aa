"""The catalog's driver: what it does with the replica's effects, the disk and the servers."""

import asyncio
from pathlib import Path
from random import Random
from unittest.mock import AsyncMock, Mock, call, patch

import pytest

from gossip.types import Address
from svcmesh.catalog.catalog import SET_ASIDE_PAUSE_S, Catalog
from svcmesh.catalog.external.journal_writer import FILE_NAME
from svcmesh.catalog.history.change_entries import Delay
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.readiness import Doubt
from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import (
    AnswerSource,
    EpochRaised,
    IdentityContested,
    IdentityRestored,
    NodeRestarted,
    OwnNode,
    ReadinessChanged,
    RecordChanged,
    Route,
    SendCatalog,
)
from svcmesh.catalog.replica.entries import Origin, RecordKey
from svcmesh.catalog.replica.messages import Summary
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.errors import NameReservedError, StorageError
from tests.support.virtual import in_virtual_time

SOURCE = Address("10.0.0.2", 1)
WEB = ServiceRecord("web", "web")
CONTESTED = IdentityContested("name", "N1", "id-1", holder="id-9")


def started(*, storage=None, send=None, raise_epoch=None, expects_peers=False, **fields):
    """Return the catalog of the node `N1`. `storage` replaces its `ExternalStorage`."""
    directory = storage and Path("unused")
    node = LocalNode("N1", "id-1", "dc1", 1, 1, expects_peers, directory=directory, **fields)
    with patch("svcmesh.catalog.catalog.Random", lambda: Random(1)):
        catalog = Catalog(node, send=send or Mock(), raise_epoch=raise_epoch or Mock())
    with patch("svcmesh.catalog.catalog.ExternalStorage", return_value=storage):
        catalog.start()
    return catalog


def new_storage(disk_error=None):
    file = Mock(saved=AsyncMock(side_effect=disk_error))
    return Mock(is_restoring=False, is_verified=False, losses=[], file=file, close=AsyncMock())


def receive(catalog, *effects, reply=None):
    """Deliver a message for which the replica returns `effects`."""
    with patch.object(catalog.replica, "handle_message_untrusted", return_value=effects):
        catalog.receive(b"", SOURCE, reply)


def reported(catalog):
    return [change.check_id or change.service_id for change in catalog.change_log.latest()]


@pytest.mark.parametrize(
    ("effect", "sent", "is_reply"),
    [
        (SendCatalog("n2", b"x", None), call("n2", b"x", False), False),
        (SendCatalog("n2", b"x", None, Route.STREAM), call("n2", b"x", True), False),
        (SendCatalog("n2", b"x", None, Route.REPLY), call("n2", b"x", True), True),
        (AnswerSource(b"x"), call(SOURCE, b"x", False), True),
    ],
)
@in_virtual_time
async def test_only_replies_use_the_connection_of_the_incoming_message(effect, sent, is_reply):
    catalog = started(send=(send := Mock()))
    receive(catalog, effect)
    receive(catalog, effect, reply=send.reply)
    assert send.mock_calls == [sent, call.reply(b"x") if is_reply else sent]


@in_virtual_time
async def test_raised_epoch_is_passed_on_to_be_saved():
    epochs = []
    receive(started(raise_epoch=epochs.append), EpochRaised(7))
    assert epochs == [7]


@in_virtual_time
async def test_agent_that_has_lost_its_name_leaves_the_external_node_until_it_has_the_name():
    catalog = started()
    catalog.on_identity_restored = Mock()
    receive(catalog, CONTESTED)
    catalog.put_external("n1", NodeRecord("n1", "10.0.0.9", "dc1"))
    await asyncio.sleep(1)
    assert catalog.view.external_node("n1")
    with pytest.raises(NameReservedError):
        catalog.check_identity()
    receive(catalog, IdentityRestored())
    await asyncio.sleep(0)
    catalog.check_identity()
    catalog.on_identity_restored.assert_called_once()
    assert not catalog.view.external_node("n1")


@in_virtual_time
async def test_external_node_with_the_local_name_is_deleted_only_after_the_sync():
    catalog = started(expects_peers=True)
    catalog.put_external("n1", WEB)
    receive(catalog, IdentityRestored())
    await asyncio.sleep(0)
    assert catalog.view.external_node("n1")
    catalog.expect_no_peers()
    await asyncio.sleep(0)
    assert not catalog.view.external_node("n1")


@pytest.mark.parametrize("state", ["synced", "syncing", "contested", "closed"])
@in_virtual_time
async def test_external_records_are_repaired_only_by_a_synced_agent_that_has_its_name(state):
    with patch("svcmesh.catalog.catalog.ExternalRepair") as repair:
        catalog = started(expects_peers=state == "syncing")
    if state == "contested":
        receive(catalog, CONTESTED)
    elif state == "closed":
        await catalog.close()
    may_write = repair.call_args.kwargs["may_write"]() and not repair.return_value.close.called
    assert may_write is (state == "synced")


@in_virtual_time
async def test_amended_record_is_stamped_right_after_the_one_that_it_replaces():
    catalog, key = started(), RecordKey("db", Kind.SERVICE, "web")
    catalog.write_external_at(key, WEB, clock := catalog.read_clock())
    catalog.amend_external("DB", amended := ServiceRecord("web", "web", port=80))
    assert dict(catalog.external_records()) == {key: amended}
    assert catalog.replica.external.stamp(key).clock == clock + 1


@in_virtual_time
async def test_member_changes_reach_the_view():
    catalog = started()
    catalog.add_failed_member("n2", "id-2")
    record = NodeRecord("n2", "10.0.0.2", "dc1")
    receive(catalog, RecordChanged(OwnNode("id-2"), Kind.NODE, "", None, record))
    assert catalog.view.node("n2").has_failed
    catalog.member_alive("n2", "id-2", is_peer=True)
    assert not catalog.view.node("n2").has_failed
    catalog.member_failed("n2")
    assert catalog.view.node("n2").has_failed
    catalog.member_gone("n2")
    assert catalog.view.node("n2") is None


@in_virtual_time
async def test_fetch_asks_the_peer_only_for_versions_that_are_missing():
    catalog = started(send=(send := Mock()))
    catalog.member_alive("n2", "id-2", is_peer=True)
    send.reset_mock()
    catalog.fetch_records("n2", ())
    send.assert_not_called()
    catalog.fetch_records("n2", (Summary(False, Origin("id-2", 1), 1, 0, 0, 0),))
    assert send.call_args.args[0] == "n2"


@in_virtual_time
async def test_wait_for_records_ends_with_the_message_that_completes_them():
    catalog, loop = started(), asyncio.get_running_loop()
    assert not await catalog.wait_for_records((), ["id-2"], 1)
    loop.call_at(2, receive, catalog)
    loop.call_at(3, catalog.add_failed_member, "n2", "id-2")
    loop.call_at(4, receive, catalog)
    assert (await catalog.wait_for_records((), ["id-2"], 9), loop.time()) == (True, 4)


# -- readiness ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sync", "has_peer", "are_lost", "is_leader", "expected"),
    [
        (Sync.COMPLETE, True, False, False, True),
        (Sync.COMPLETE, True, True, False, False),
        (Sync.COMPLETE, False, False, False, False),
        (Sync.COMPLETE, False, False, True, True),
        (Sync.SYNCING, True, False, True, False),
    ],
)
@in_virtual_time
async def test_agent_is_in_a_cluster_once_synced_if_it_leads_or_reaches_peers(
    sync, has_peer, are_lost, is_leader, expected
):
    catalog, statuses = started(), []
    if has_peer:
        catalog.member_alive("n2", "id-2", is_peer=True)
    catalog.note_peers(are_lost=are_lost, is_leader=is_leader)
    catalog.on_cluster_status = statuses.append
    receive(catalog, ReadinessChanged(sync, is_isolated=False))
    catalog.note_peers(are_lost=are_lost, is_leader=is_leader)
    assert statuses == [expected] * 2


@in_virtual_time
async def test_replica_with_a_partial_catalog_learns_of_leadership_and_of_former_servers():
    catalog = started(expects_peers=True, known=["s2"], servers=["s2"])
    assert await catalog.readiness.wait(60)
    complete = [ReadinessChanged(Sync.COMPLETE, is_isolated=False)]
    catalog.replica.note_leadership = Mock(return_value=[])
    for is_leader in (False, True, False):
        catalog.note_peers(are_lost=False, is_leader=is_leader)
    catalog.replica.note_leadership.assert_called_once()
    assert catalog.readiness.doubt is Doubt.PARTIAL
    catalog.replica.forget_server = Mock(return_value=complete)
    catalog.forget_server("s2")
    assert catalog.readiness.doubt is None


# -- the disk and the servers -------------------------------------------------------------------


@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize("is_confirmed", [True, False])
@in_virtual_time
async def test_write_stays_unshared_until_another_server_confirms_it(is_confirmed, is_server):
    catalog = started(storage=(storage := new_storage()), is_server=is_server)
    catalog.servers = Mock(wait=AsyncMock(return_value=is_confirmed))
    catalog.replica.external.track_changes()
    catalog.put_external("db", WEB)
    assert await catalog.saved() is (is_confirmed or is_server)
    storage.file.note_change.assert_called()
    storage.note_write.assert_called_once()
    assert storage.note_confirmed.mock_calls == ([call(is_latest=True)] if is_confirmed else [])


@in_virtual_time
async def test_write_that_the_disk_rejects_succeeds_only_if_a_server_saves_it():
    def servers(*, has_write, has_saved):
        wait, save = AsyncMock(return_value=has_write), AsyncMock(return_value=has_saved)
        return Mock(wait=wait, save_on_server=save)

    catalog = started(storage=new_storage(StorageError("full")))
    for failing in (
        None,
        servers(has_write=False, has_saved=True),
        servers(has_write=True, has_saved=False),
    ):
        catalog.servers = failing
        with pytest.raises(StorageError, match="in effect"):
            await catalog.saved()
    catalog.servers = servers(has_write=True, has_saved=True)
    assert await catalog.saved()


@in_virtual_time
async def test_held_journals_are_recovered_only_into_a_complete_catalog():
    started(storage=(storage := new_storage()))
    storage.recover.assert_called()
    catalog = started(storage=(storage := new_storage()), expects_peers=True)
    receive(catalog, ReadinessChanged(Sync.PARTIAL, is_isolated=False))
    storage.recover.assert_not_called()
    catalog.expect_no_peers()
    assert storage.mock_calls[:2] == [call.finish_restoring(), call.recover()]


@pytest.mark.parametrize("reason", ["restoring", "set aside", None])
@in_virtual_time
async def test_no_records_are_exchanged_while_restoring_or_right_after_setting_them_aside(reason):
    epochs, storage = [], new_storage()
    catalog = started(storage=storage, raise_epoch=epochs.append)
    storage.is_restoring = reason == "restoring"
    storage.note_cluster.return_value = reason == "set aside"
    catalog.note_cluster(("cluster",), has_servers=True)
    catalog.member_alive("n2", "id-2", is_peer=True)
    await asyncio.sleep(0.99 * SET_ASIDE_PAUSE_S)
    receive(catalog, EpochRaised(7))
    assert bool(epochs) is storage.check_peers.called is (reason is None)
    await asyncio.sleep(SET_ASIDE_PAUSE_S)
    assert storage.check_peers.called is (reason != "restoring")


@in_virtual_time
async def test_requests_about_saved_records_reach_the_storage_if_there_is_one():
    storage = new_storage()
    durable, in_memory = started(storage=storage), started()
    for catalog in (durable, in_memory):
        catalog.keep_saved_records()
        catalog.forget_past()
        catalog.note_cluster(("cluster",), has_servers=True)
        assert catalog.failures() == {}
    assert (storage.is_verified, storage.file.forget_past.called) == (True, True)
    storage.losses = ["a", "b"]
    assert durable.failures() == {FILE_NAME: "a; b"}
    assert durable.cluster_ids is storage.file.cluster_ids
    assert durable.warnings() is storage.set_aside.warnings()
    assert (in_memory.cluster_ids, in_memory.warnings()) == ((), {})


@in_virtual_time
async def test_closed_catalog_has_closed_its_storage_and_sends_nothing(monkeypatch):
    monkeypatch.setattr("svcmesh.catalog.catalog.SLICE_S", 0)
    catalog = started(storage=(storage := new_storage()), send=(send := Mock()))
    catalog.member_alive("n2", "id-2", is_peer=True)
    receive(catalog, *[SendCatalog("n2", b"x", None)] * 3)
    await catalog.close()
    send.reset_mock()
    await asyncio.sleep(5)
    send.assert_not_called()
    storage.close.assert_awaited_once()


# -- the change history -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("is_synced", "has_history", "has_published", "expected"),
    [
        (True, False, False, ["external", "web"]),
        (True, True, False, []),
        (True, True, True, ["external", "web"]),
        (False, False, False, []),
        (False, False, True, ["web"]),
    ],
)
@in_virtual_time
async def test_synced_and_republished_records_are_not_reported_as_changes(
    is_synced, has_history, has_published, expected
):
    catalog = started(expects_peers=not is_synced)
    catalog.has_published = has_published
    if has_history:
        catalog.change_log.began_utc = 1.0
    catalog.put_own(WEB)
    catalog.put_external("db", ServiceRecord("external", "web"))
    assert [*filter(None, reported(catalog))] == expected


@in_virtual_time
async def test_failures_and_removals_during_the_sync_reach_the_history():
    catalog = started(expects_peers=True)
    catalog.put_external("db", WEB)
    catalog.put_external("db", CheckRecord("disk", "disk", "critical", "full"))
    catalog.delete_external("db", Kind.SERVICE, "web")
    assert [change.check_id for change in catalog.change_log.not_passing()] == ["disk"]
    assert catalog.change_log.has_gap("web")


@pytest.mark.parametrize(
    ("is_alone", "crash", "stated", "delay"),
    [
        (False, "", "", Delay.NONE),
        (True, "", None, Delay.OUT_OF_CONTACT),
        (True, "killed", "after a crash: killed", Delay.OUT_OF_CONTACT),
    ],
)
@in_virtual_time
async def test_agent_that_is_alone_states_a_crash_but_no_withdrawal(is_alone, crash, stated, delay):
    catalog = started()
    catalog.put_own(WEB)
    catalog.note_peers(are_lost=is_alone, is_leader=False)
    assert bool(catalog.change_log.gap_began_utc) is is_alone
    catalog.replica.delete_own = delete = Mock(wraps=catalog.replica.delete_own)
    for kind in (Kind.CHECK, Kind.SERVICE):
        catalog.delete_own(kind, "web", crash=crash)
    assert [one.kwargs["failure"] for one in delete.mock_calls] == [None, stated]
    assert catalog.change_log.departure("web", None).delay is delay


@pytest.mark.parametrize("is_announced", [True, False])
@in_virtual_time
async def test_instance_that_is_lost_in_an_unannounced_restart_has_failed(is_announced):
    catalog = started()
    catalog.member_alive("n2", "id-2", is_peer=True, is_away=is_announced)
    receive(catalog, ReadinessChanged(Sync.COMPLETE, is_isolated=False))
    removal = RecordChanged(OwnNode("id-2"), Kind.SERVICE, "web", WEB, None)
    receive(catalog, NodeRestarted("id-2"), removal)
    assert catalog.change_log.departure("web", None).has_failed is not is_announced


@in_virtual_time
async def test_completed_sync_is_not_recorded_as_an_isolation():
    catalog = started(expects_peers=True)
    receive(catalog, ReadinessChanged(Sync.COMPLETE, is_isolated=False))
    assert not catalog.change_log.gap_began_utc
