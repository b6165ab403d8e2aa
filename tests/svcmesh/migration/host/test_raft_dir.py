"""Installing a snapshot in a stopped Consul server's Raft directory."""

import json
from base64 import b64decode
from contextlib import suppress
from pathlib import Path

import pytest

from svcmesh.errors import StorageError
from svcmesh.migration.host.crc64 import fastest, pure_python
from svcmesh.migration.host.raft_dir import RaftDir, RaftState
from tests.svcmesh.lib.disk.faults import Crash, Disk, failing

ABOUT = RaftState(index=90, term=3, voters={"id-1": "10.0.0.1:8300"})


@pytest.fixture
def raft(tmp_path: Path) -> Path:
    """A Raft directory that contains one of the server's own snapshots."""
    (tmp_path / "raft/snapshots/2-7-1").mkdir(parents=True)
    return tmp_path / "raft"


def test_both_crc64_implementations_match_the_check_value() -> None:
    for update in fastest(), pure_python():
        assert update(b"6789", update(b"12345", 0)) == 0x995DC9BBDF1939FA


def test_put_installs_the_only_snapshot(raft: Path) -> None:
    RaftDir(raft.parent).put([b"1234", b"56789"], ABOUT)
    (snapshot,) = (raft / "snapshots").iterdir()
    assert (snapshot / "state.bin").read_bytes() == b"123456789"
    meta = json.loads((snapshot / "meta.json").read_text())
    assert meta["ID"] == snapshot.name
    assert (meta["Index"], meta["Term"], meta["Size"]) == (90, 3, 9)
    assert b64decode(meta["CRC"]).hex() == "995dc9bbdf1939fa"
    assert meta["Configuration"]["Servers"] == [
        {"Suffrage": 0, "ID": "id-1", "Address": "10.0.0.1:8300"}
    ]


def test_snapshot_includes_staged_keys_except_outdated_ranges(raft: Path) -> None:
    directory = RaftDir(raft.parent)
    directory.stage_keys([b"old"])
    directory.stage_keys([b"0123", b"456789"])
    assert (raft / "keys-of-svcmesh").stat().st_mode & 0o777 == 0o600, "it has secrets"
    directory.put([b"rest"], ABOUT, gone=[[8, 10], [0, 1], [3, 5]])
    (snapshot,) = (raft / "snapshots").iterdir()
    assert (snapshot / "state.bin").read_bytes() == b"rest12567"


def test_truncated_staged_keys_install_nothing(raft: Path) -> None:
    directory = RaftDir(raft.parent)
    directory.stage_keys([b"01"])
    with pytest.raises(StorageError, match="keys-of-svcmesh is truncated"):
        directory.put([b"rest"], ABOUT, gone=[[8, 10]])
    assert [one.name for one in (raft / "snapshots").iterdir()] == ["2-7-1"]


def test_revert_restores_the_original_snapshots(raft: Path) -> None:
    directory = RaftDir(raft.parent)
    directory.stage_keys([b"keys"])
    for piece in b"first", b"second":
        directory.put([piece], ABOUT)
    directory.revert()
    directory.revert()
    assert [one.name for one in raft.rglob("*-*-*")] == ["2-7-1"]
    assert [one.name for one in raft.iterdir()] == ["snapshots"]


def test_crash_never_leaves_the_marker_without_the_snapshot(tmp_path: Path) -> None:
    for step in range(1, 100):
        directory = tmp_path / str(step)
        (directory / "raft/snapshots/2-7-1").mkdir(parents=True)
        raft = RaftDir(directory)
        with failing(Disk(step, Crash)) as disk, suppress(Crash):
            raft.put([b"1"], ABOUT)
            raft.revert()
        if raft.is_installed:
            (snapshot,) = (directory / "raft/snapshots").iterdir()
            assert snapshot.name.startswith("3-90-"), disk.calls
        raft.revert()
        assert [one.name for one in (directory / "raft/snapshots").iterdir()] == ["2-7-1"]
        if len(disk.calls) < step:
            return
    raise AssertionError("it never ends")


def test_revert_after_commit_keeps_the_installed_snapshot(raft: Path) -> None:
    directory = RaftDir(raft.parent)
    directory.put([b"1"], ABOUT)
    directory.commit()
    assert directory.is_installed
    directory.revert()
    assert not directory.is_installed
    assert [one.name[:5] for one in (raft / "snapshots").iterdir()] == ["3-90-"]


def test_set_aside_moves_the_raft_directory(raft: Path) -> None:
    RaftDir(raft.parent).set_aside()
    assert not raft.exists()
    assert (raft.parent / "raft-before-return/snapshots/2-7-1").exists()


def test_wal_log_store_is_reported_as_incompatible(raft: Path) -> None:
    assert RaftDir(raft.parent).incompatibility is None
    (raft / "wal").mkdir()
    assert "WAL log store" in str(RaftDir(raft.parent).incompatibility)
