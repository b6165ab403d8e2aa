import asyncio
import errno
import json
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DAMAGED, JOURNAL, DataDir, lock_holder
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.svcmesh.lib.disk.faults import disk_full_error
from tests.svcmesh.lib.disk.power_loss import closing_every_file_in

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


@pytest.fixture(params=["disk", "memory"])
def any_data_dir(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DataDir]:
    root = tmp_path if request.param == "disk" else None
    with closing(DataDir(root, journaled=("things",))) as data_dir:
        yield data_dir


def test_entries_are_selected_by_directory_or_prefix(any_data_dir: DataDir) -> None:
    any_data_dir.commit({"things/a": thing("a"), "things-2/b": thing("b")})
    assert names(any_data_dir) == ["a"]
    assert any_data_dir.names(["things-"]) == ["things-2/b"]


@pytest.mark.parametrize("name", ["serf/file", "things/a"])
def test_corrupt_content_is_reported_as_a_loss_once(any_data_dir: DataDir, name: str) -> None:
    any_data_dir.commit({name: b"no number"})
    assert any_data_dir.load(name, int) is any_data_dir.load(name, bytes) is None
    assert len(any_data_dir.losses) == 1


def test_damaged_essential_file_fails_every_load(any_data_dir: DataDir) -> None:
    any_data_dir.commit({"keys": b"no number"})
    for _ in range(2):
        with pytest.raises(StorageError, match=r"keys is damaged .* Restore it"):
            any_data_dir.load_essential("keys", int, repair="Restore it")


def test_corrupt_entry_is_durably_replaced_by_its_substitute(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"things/a": b"x", "things/b": b"y"})
    data_dir.load("things/a", int, lambda raw: {"things/substitute": raw})
    assert not data_dir.has_entry(DAMAGED)
    data_dir.load("things/b", int)
    assert reopened(data_dir).names([""]) == ["things/substitute", DAMAGED]


def test_corrupt_file_is_moved_within_its_directory_or_fails_the_load(tmp_path: Path) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"serf/a": b"x", "serf/b": b"y"})
    data_dir.load("serf/a", int)
    assert (tmp_path / "serf/a.corrupt").read_bytes() == b"x"
    (tmp_path / "serf/b.corrupt").mkdir()
    with pytest.raises(StorageError, match="serf/b"):
        data_dir.load("serf/b", int)


def test_unreadable_file_is_not_mistaken_for_a_missing_one(tmp_path: Path) -> None:
    (tmp_path / "keys").mkdir()
    with pytest.raises(StorageError, match="keys"):
        opened(tmp_path).load("keys", bytes)


def test_deleted_data_directory_is_restored_once_and_with_current_content(tmp_path: Path) -> None:
    with closing_every_file_in(tmp_path):
        data_dir = opened(tmp_path)
        data_dir.commit({"epoch": b"1", "obsolete": b"1", "things/a": thing("a")})
        assert names(data_dir) == ["a"]
        data_dir.commit({"obsolete": None, "things/a": None})
        shutil.rmtree(tmp_path)
        for changes in ({}, {"epoch": b"2"}, {}):
            data_dir.commit(changes)
        data_dir.close()
        data_dir.close()
    assert set(os.listdir(tmp_path)) == {"epoch", "lock", "serf", JOURNAL}
    assert (tmp_path / "epoch").read_bytes() == b"2"


@pytest.mark.parametrize(("mode", "expected"), [(0o640, 0o600), (0o602, 0o600), (0o400, 0o400)])
def test_file_that_other_users_can_access_is_restricted_with_a_warning(
    tmp_path: Path, mode: int, expected: int
) -> None:
    data_dir = opened(tmp_path)
    data_dir.commit({"keys": b"secret"})
    (tmp_path / "keys").chmod(mode)
    data_dir.restrict_permissions("keys")
    assert (tmp_path / "keys").stat().st_mode & 0o777 == expected
    assert bool(data_dir.warnings) is (mode != expected)


def test_missing_file_needs_no_restriction(any_data_dir: DataDir) -> None:
    any_data_dir.restrict_permissions("keys")
    assert any_data_dir.warnings == []


def test_failure_to_restrict_a_file_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "keys").touch()
    (tmp_path / "keys").chmod(0o644)
    monkeypatch.setattr(Path, "chmod", Mock(side_effect=PermissionError))
    with pytest.raises(StorageError, match="keys"):
        opened(tmp_path).restrict_permissions("keys")


def test_lock_holder_is_the_process_that_has_the_directory_open(tmp_path: Path) -> None:
    assert lock_holder(tmp_path) is None
    (tmp_path / "lock").write_text("123456789012345\n")
    with closing(opened(tmp_path)):
        assert lock_holder(tmp_path) == os.getpid()
    assert lock_holder(tmp_path) is None


def test_unreadable_lock_file_is_not_mistaken_for_an_unlocked_one(tmp_path: Path) -> None:
    (tmp_path / "lock").mkdir()
    for use in (lock_holder, opened):
        with pytest.raises(StorageError, match="lock: Is a directory"):
            use(tmp_path)


def test_directory_is_locked_on_a_full_disk_but_not_on_a_failing_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened(tmp_path).close()
    monkeypatch.setattr(os, "write", Mock(side_effect=OSError(errno.EIO, "failing")))
    with pytest.raises(StorageError, match="failing"):
        opened(tmp_path)
    assert lock_holder(tmp_path) is None
    monkeypatch.setattr(os, "write", Mock(side_effect=disk_full_error()))
    with closing(opened(tmp_path)):
        assert lock_holder(tmp_path) == 0


def test_deleted_entry_is_gone_without_a_restart(any_data_dir: DataDir) -> None:
    any_data_dir.commit({"things/a": b"1"})
    any_data_dir.commit({"things/a": None})
    assert (any_data_dir.has_entry("things/a"), any_data_dir.names([""])) == (False, [])
