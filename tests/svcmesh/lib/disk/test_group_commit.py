"""Batches keep the order of changes, and retries are paced and end at shutdown."""

import asyncio
import threading

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import RETRY_S, GroupCommitter
from tests.support.patience import until
from tests.support.task_limit import at_task_limit
from tests.support.virtual import run


class RecordingDir(DataDir):
    """Records the names in each attempted write, and fails those with a name in `rejected`."""

    def __init__(self, *rejected):
        super().__init__(None, journaled=["services/"])
        self.rejected, self.attempts = set(rejected), []
        self.may_write = threading.Event()
        self.may_write.set()

    def commit(self, changes):
        if changes:
            self.attempts.append(list(changes))
        self.may_write.wait(60)
        if self.rejected & set(changes):
            raise StorageError("No space left on device")
        super().commit(changes)

    def record_clean_stop(self):
        self.attempts.append("clean stop")


async def test_changes_during_a_write_form_one_batch_in_the_order_of_their_latest_change():
    disk = GroupCommitter(data_dir := RecordingDir())
    data_dir.may_write.clear()
    disk.save({"first": b"1"})
    await until(lambda: data_dir.attempts)
    for name in "aba":
        disk.save({name: b"1"})
        await asyncio.sleep(0)
    data_dir.may_write.set()
    await disk.close()
    assert data_dir.attempts == [["first"], ["b", "a"], "clean stop"]


def test_unsaved_journal_entries_are_written_before_later_ones_and_only_once():
    async def main():
        disk = GroupCommitter(data_dir := RecordingDir("services/a"))
        await asyncio.wait([disk.save({"services/a": b"1"})])
        data_dir.rejected.clear()
        await disk.commit({"services/b": b"1"})
        assert not disk.unsaved
        await asyncio.sleep(2 * RETRY_S)
        assert data_dir.attempts == [["services/a"], ["services/a", "services/b"]]

    run(main())


def test_journal_entries_are_not_retried_separately():
    async def main():
        disk = GroupCommitter(data_dir := RecordingDir("services/a"))
        disk.save({"services/a": b"1", "services/b": b"1"})
        await asyncio.sleep(2.5 * RETRY_S)
        assert data_dir.names(["services/"]) == []

    run(main())


def test_failing_file_is_retried_once_per_interval_and_not_after_shutdown():
    async def main():
        disk = GroupCommitter(data_dir := RecordingDir("large"))
        disk.save({"large": b"1"})
        for _ in range(8):
            await asyncio.sleep(0.3 * RETRY_S)
            await disk.commit({"small": b"1"})
        assert data_dir.attempts.count(["large"]) == 3
        await disk.close()
        await asyncio.sleep(2 * RETRY_S)
        assert data_dir.attempts[-3:] == [["small"], ["large"], "clean stop"]

    run(main())


async def test_write_fails_and_is_repeated_if_its_thread_cannot_start():
    disk = GroupCommitter(data_dir := RecordingDir())
    with at_task_limit(), pytest.raises(StorageError, match="cannot start a thread"):
        await disk.save({"a": b"1"})
    await disk.close()
    assert data_dir.attempts == [["a"], "clean stop"]


async def test_close_records_no_clean_stop_if_its_thread_cannot_start():
    disk = GroupCommitter(data_dir := RecordingDir())
    with at_task_limit():
        await disk.close()
    assert data_dir.attempts == []
