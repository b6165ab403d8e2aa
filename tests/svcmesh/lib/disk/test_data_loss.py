"""A file that is empty, truncated or missing is not mistaken for a first start."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from svcmesh.agent.membership.persistent_state import load_node_id
from svcmesh.diagnostics.history.log_file import ChangeLogFile
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.store.log.disk import RaftDisk


@pytest.mark.parametrize(
    ("size", "state"), [(0, "empty or truncated"), (5, "empty or truncated"), (None, "missing")]
)
def test_lost_journal_is_reported(tmp_path: Path, size: int | None, state: str) -> None:
    with closing(DataDir(tmp_path)) as first:
        first.commit({"epoch": b"1"})
        assert first.warnings == []
    journal = tmp_path / "registrations.journal"
    if size is None:
        journal.unlink()
    else:
        os.truncate(journal, size)
    with closing(DataDir(tmp_path)) as second:
        text = f"registrations.journal is {state}: any services and checks that it held are lost"
        assert second.losses == second.warnings == [text]


def test_error_names_the_file_that_cannot_be_opened(tmp_path: Path) -> None:
    (tmp_path / "registrations.journal").mkdir()
    with pytest.raises(StorageError, match=r"/registrations\.journal: Is a directory"):
        DataDir(tmp_path)


def test_permission_error_names_the_file_and_its_owner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(path: Path, _: object) -> bytes:
        raise PermissionError(13, "Permission denied", path)

    (tmp_path / "registrations.journal").touch()
    owner = os.geteuid()
    monkeypatch.setattr("svcmesh.lib.disk.journal.read_limited", deny)
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    with pytest.raises(StorageError, match=rf"journal: Permission denied \(owned by uid {owner},"):
        DataDir(tmp_path)


def test_missing_node_id_is_reported_unless_it_is_the_first_start(tmp_path: Path) -> None:
    with closing(DataDir(tmp_path)) as data_dir:
        assert (load_node_id(data_dir), data_dir.warnings) == (None, [])
        data_dir.commit({"epoch": b"1"})
        assert load_node_id(data_dir) is None
        assert "node-id is missing" in data_dir.warnings[0]


@pytest.mark.parametrize("leftover", ["log", "servers.json"])
def test_lost_raft_log_is_reported(tmp_path: Path, leftover: str) -> None:
    (tmp_path / leftover).touch()
    with closing(RaftDisk(tmp_path)) as disk:
        assert "has lost its Raft log" in disk.load().warnings[0]


def test_empty_history_file_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "changes").touch()
    assert ChangeLogFile(tmp_path / "changes").load() is None
    assert "the history of changes is lost" in caplog.text
