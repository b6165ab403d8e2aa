"""The decisions of `ExternalStorage`, with a mock in place of the replica."""

import asyncio
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from svcmesh.catalog.external import storage
from svcmesh.catalog.external.storage import SHARED_CHECK_S, ExternalStorage
from svcmesh.catalog.local_node import LocalNode
from svcmesh.lib.disk.journal import Journal
from tests.support.virtual import in_virtual_time
from tests.svcmesh.catalog.external.journals import read
from tests.svcmesh.catalog.replica.external.stores import Agent, entry

JOURNAL, START_MS = "external.journal", 1_000_000


def save(directory, **state):
    """Write a journal with one record from each of two writers."""
    agent = Agent("a")
    for writer in "yz":
        agent.receive(writer, entry(writer, 1))
    Journal(directory / JOURNAL).replace(replace(agent.saved(), **state).pack(after=0))


def start(directory, *, is_ready=False, **fields):
    """Return the storage and its replica, whose `applied` receives the effects."""
    replica = MagicMock(external=Agent("a").store, is_ready=is_ready, matched_at=0.0)
    fields = {"expects_peers": False, "is_server": False} | fields
    node = LocalNode("c", "c", "DC1", 1, 1, directory=directory, **fields)

    def wall_ms():
        return START_MS + int(1000 * asyncio.get_running_loop().time())

    started = ExternalStorage(node, replica, apply=replica.applied, wall_ms=wall_ms, tombstone_s=1)
    return started, replica


@in_virtual_time
@pytest.mark.parametrize(
    ("fields", "is_held"),
    [
        ({}, False),
        ({"known": ["c2"]}, True),
        ({"expects_peers": True}, True),
        ({"is_server": True, "known": ["c2"], "expects_peers": True}, False),
        ({"is_server": True, "servers": ["s2"]}, True),
    ],
)
async def test_outdated_journal_is_held_only_if_a_better_copy_may_exist(tmp_path, fields, is_held):
    save(tmp_path, unshared_ms=1, datacenter="dc1")
    started, replica = start(tmp_path, **fields)
    assert replica.restore_external.called is not is_held
    started.recover()
    assert (replica.merge_external.called, started.file.unshared_ms) == (
        (True, START_MS) if is_held else (False, 1)
    )
    await started.close()


@in_virtual_time
@pytest.mark.parametrize(
    ("rows_max", "is_ready", "is_deferred"), [(2, False, False), (1, True, False), (1, False, True)]
)
async def test_large_journal_is_restored_in_the_background_unless_reads_are_served(
    tmp_path, monkeypatch, rows_max, is_ready, is_deferred
):
    monkeypatch.setattr(storage, "INLINE_ROWS_MAX", rows_max)
    save(tmp_path)
    started, replica = start(tmp_path, is_ready=is_ready)
    assert started.is_restoring is is_deferred
    await asyncio.sleep(1)
    assert not started.is_restoring
    assert [version.through for version in replica.external.versions()] == [1, 1]
    # The catalog restarts its timer on this call.
    replica.applied.assert_called_with(())
    await started.close()


@in_virtual_time
async def test_background_restore_pauses_between_writers_and_ends_on_close(tmp_path, monkeypatch):
    async def slowly(steps):
        for _ in steps:
            await asyncio.sleep(1)

    monkeypatch.setattr(storage, "INLINE_ROWS_MAX", 0)
    monkeypatch.setattr(storage, "run_sliced", slowly)
    save(tmp_path)
    started, replica = start(tmp_path)
    await asyncio.sleep(0.5)
    await started.close()
    await asyncio.sleep(5)
    assert (replica.restore_external.call_count, len(read(tmp_path / JOURNAL).content.rows)) == (
        1,
        2,
    )


@in_virtual_time
@pytest.mark.parametrize(("matched_at", "unshared_ms"), [(5, START_MS), (10, START_MS), (11, 0)])
async def test_oldest_write_is_saved_as_unshared_until_a_peer_agrees_after_the_latest(
    tmp_path, matched_at, unshared_ms
):
    started, replica = start(tmp_path)
    for _ in range(2):
        started.note_write()
        await started.file.saved()
        await asyncio.sleep(10)
    replica.matched_at = matched_at
    started.check_peers()
    await asyncio.sleep(1)
    assert read(tmp_path / JOURNAL).content.unshared_ms == unshared_ms
    await started.close()


@in_virtual_time
async def test_agreement_just_after_a_write_does_not_mark_the_write_as_shared(tmp_path):
    started, replica = start(tmp_path)
    await asyncio.sleep(10)
    started.note_write()
    await asyncio.sleep(SHARED_CHECK_S / 2)
    replica.matched_at = asyncio.get_running_loop().time()
    started.check_peers()
    assert started.file.unshared_ms
    await started.close()


@in_virtual_time
async def test_truncation_after_a_clean_stop_is_damage_at_every_later_start(tmp_path):
    started, _ = start(tmp_path)
    for cluster_id in "ab":
        started.note_cluster((cluster_id,), has_servers=True)
        await started.file.saved()
    await started.close()
    path = tmp_path / JOURNAL
    path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))
    for _ in range(2):
        started = start(tmp_path)[0]
        assert "was damaged" in started.losses[0]
        await started.close()


@in_virtual_time
async def test_loss_of_the_servers_does_not_forget_the_cluster(tmp_path):
    started, _ = start(tmp_path)
    assert started.file.cluster_ids == ()
    for cluster_ids in ("a",), ():
        started.note_cluster(cluster_ids, has_servers=False)
    assert started.file.cluster_ids == ("a",)
    await started.close()
