import asyncio
import json
import os
import shutil
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, lock_holder
from svcmesh.lib.disk.group_commit import GroupCommitter

JOURNALED = ("things/",)


def opened(root: Path) -> DataDir:
    return DataDir(root, journaled=JOURNALED)


def reopened(data_dir: DataDir) -> DataDir:
    data_dir.close()
    return DataDir(data_dir.root, journaled=JOURNALED)


def names(data_dir: DataDir) -> list[str]:
    def parse(raw: bytes, where: str) -> str:
        match json.loads(raw):
            case {"name": str(name)}:
                return name
            case _:
                raise ValueError(f"{where}: expected an object with a name")

    return data_dir.load_all("things", parse)


def thing(name: str) -> bytes:
    return json.dumps({"name": name}).encode()


def test_commits_and_deletions_survive_a_restart(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"file": b"1", "things/a": thing("a"), "things/b": thing("b")})
    again = reopened(data_dir)
    assert (again.load("file", int), names(again)) == (1, ["a", "b"])
    again.commit({"file": None, "things/a": None})
    last = reopened(again)
    assert (last.load("file", int), names(last)) == (None, ["b"])


def test_corrupt_journal_entry_is_quarantined_and_the_rest_loads(
    tmp_path: Path,
) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"things/a": thing("a"), "things/strange": b"[]"})
    again = reopened(data_dir)
    assert names(again) == ["a"]
    assert (tmp_path / "things-strange.corrupt").read_bytes() == b"[]"
    assert len(again.warnings) == 1
    assert "things/strange" in again.warnings[0]
    assert names(reopened(again)) == ["a"]


def test_corrupt_file_is_quarantined_with_a_warning(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    (tmp_path / "epoch").write_bytes(b"no number")
    assert data_dir.load("epoch", int) is None
    assert (tmp_path / "epoch.corrupt").read_bytes() == b"no number"
    assert "epoch" in data_dir.warnings[0]


def test_half_written_temporary_file_is_ignored(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"epoch": b"12"})
    (tmp_path / "epoch.tmp").write_bytes(b"9")
    assert reopened(data_dir).load("epoch", int) == 12


def test_deleted_data_directory_is_restored_by_the_next_write(
    tmp_path: Path,
) -> None:
    earlier = opened(tmp_path)
    earlier.commit({"node-id": b"1", "serf/keys": b"2", "things/a": thing("a")})
    data_dir = reopened(earlier)
    assert data_dir.load("node-id", int) == 1
    data_dir.commit({"serf/keys": b"3"})
    shutil.rmtree(tmp_path)
    data_dir.commit({})
    with pytest.raises(StorageError, match="in use"):
        opened(tmp_path)
    again = reopened(data_dir)
    assert (again.load("node-id", int), again.load("serf/keys", int)) == (1, 3)
    assert names(again) == ["a"]


def test_deleted_data_directory_locked_by_another_agent_is_not_restored(
    tmp_path: Path,
) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"node-id": b"1"})
    shutil.rmtree(tmp_path)
    other = opened(tmp_path)
    with pytest.raises(StorageError, match="in use by another agent"):
        data_dir.commit({"node-id": b"1"})
    assert other.load("node-id", int) is None


def test_two_agents_cannot_share_a_data_directory(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    with pytest.raises(StorageError, match="in use by another agent"):
        DataDir(tmp_path)
    data_dir.close()
    DataDir(tmp_path).close()


def test_lock_file_without_a_pid_is_reported(tmp_path: Path) -> None:
    with closing(opened(tmp_path)):
        (tmp_path / "lock").write_text("agent")
        with pytest.raises(StorageError, match="lock: expected a process ID"):
            lock_holder(tmp_path)


def test_in_memory_data_is_not_persisted() -> None:
    data_dir = DataDir(None)
    data_dir.commit({"epoch": b"12", "things/a": thing("a")})
    assert (data_dir.load("epoch", int), names(data_dir)) == (12, ["a"])
    assert DataDir(None).load("epoch", int) is None


class CountingDir(DataDir):
    def __init__(self, root: Path) -> None:
        super().__init__(root, journaled=JOURNALED)
        self.passes = 0

    def commit(self, changes: Mapping[str, bytes | None]) -> None:
        self.passes += 1
        super().commit(changes)


def test_concurrent_writers_share_a_commit(tmp_path: Path) -> None:
    data_dir = CountingDir(tmp_path)

    async def write_many() -> None:
        writer = GroupCommitter(data_dir)
        await asyncio.gather(*(writer.commit({f"things/{n}": thing(str(n))}) for n in range(50)))

    asyncio.run(write_many())
    assert len(names(data_dir)) == 50
    assert data_dir.passes <= 3


def test_failed_write_raises_and_preserves_stored_data(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"node-id": b"12"})

    async def write_to_a_missing_folder() -> None:
        writer = GroupCommitter(data_dir)
        with pytest.raises(StorageError, match="cannot write"):
            await writer.commit({f"missing{os.sep}file": b"x"})
        await writer.commit({"epoch": b"7"})

    asyncio.run(write_to_a_missing_folder())
    assert data_dir.load("node-id", int) == 12
    assert data_dir.load("epoch", int) == 7
