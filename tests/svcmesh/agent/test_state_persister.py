import asyncio
from collections.abc import Mapping

import pytest

from svcmesh.agent.persistent_state import StatePersister
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter


class Disk(DataDir):
    """Records commits, and fails them while the disk is full."""

    def __init__(self) -> None:
        super().__init__(None)
        self.is_full = False
        self.plans: list[dict[str, bytes | None]] = []

    def commit(self, plan: Mapping[str, bytes | None]) -> None:
        if self.is_full:
            raise StorageError("cannot write below /data: No space left on device")
        self.plans.append(dict(plan))


async def test_only_changed_files_are_written() -> None:
    disk = Disk()
    persister = StatePersister(GroupCommitter(disk))
    assert await persister.persist({"a": b"1", "b": b"1"})
    assert await persister.persist({"a": b"1", "b": b"1"})
    assert await persister.persist({"a": b"1", "b": b"2"})
    assert disk.plans == [{"a": b"1", "b": b"1"}, {}, {"b": b"2"}]


def test_failed_write_is_logged_once_and_retried(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        disk = Disk()
        persister = StatePersister(GroupCommitter(disk))
        disk.is_full = True
        for _ in range(5):
            assert not await persister.persist({"a": b"1"})
        disk.is_full = False
        assert await persister.persist({"a": b"1"})
        assert disk.plans == [{"a": b"1"}]

    with caplog.at_level("INFO"):
        asyncio.run(scenario())
    assert [record.message for record in caplog.records] == [
        "cannot write below /data: No space left on device; the agent keeps running and will retry",
        "data_dir is writable again: no state was lost",
    ]
