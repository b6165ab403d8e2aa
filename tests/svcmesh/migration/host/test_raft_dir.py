"""Installing a snapshot in a stopped Consul server's Raft directory."""

import json
from base64 import b64decode
from contextlib import suppress
from pathlib import Path

import pytest

from svcmesh.errors import StorageError
from svcmesh.migration.host.crc64 import fastest, reckoned
from svcmesh.migration.host.raft_dir import RaftDir, RaftState
from tests.svcmesh.lib.disk.faults import Crash, Disk, failing

ABOUT = RaftState(index=90, term=3, voters={"id-1": "10.0.0.1:8300"})


@pytest.fixture
def raft(tmp_path: Path) -> Path:
    """A Raft directory that contains one of the server's own snapshots."""
    (tmp_path / "raft/snapshots/2-7-1").mkdir(parents=True)
    return tmp_path / "raft"


def test_both_ways_to_the_checksum_give_the_known_one() -> None:
    for go_on in fastest(), reckoned():
        assert go_on(b"6789", go_on(b"12345", 0)) == 0x995DC9BBDF1939FA


def test_a_server_starts_with_what_was_put_there_and_nothing_else(raft: Path) -> None:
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


def test_what_came_ahead_belongs_to_it_without_what_has_gone_since(raft: Path) -> None:
    folder = RaftDir(raft.parent)
    folder.keep_ahead([b"old"])
    folder.keep_ahead([b"0123", b"456789"])
    assert (raft / "keys-of-svcmesh").stat().st_mode & 0o777 == 0o600, "it has secrets"
    folder.put([b"rest"], ABOUT, gone=[[8, 10], [0, 1], [3, 5]])
    (snapshot,) = (raft / "snapshots").iterdir()
    assert (snapshot / "state.bin").read_bytes() == b"rest12567"


def test_nothing_is_put_if_what_came_ahead_is_cut_short(raft: Path) -> None:
    folder = RaftDir(raft.parent)
    folder.keep_ahead([b"01"])
    with pytest.raises(StorageError, match="keys-of-svcmesh is truncated"):
        folder.put([b"rest"], ABOUT, gone=[[8, 10]])
    assert [one.name for one in (raft / "snapshots").iterdir()] == ["2-7-1"]


def test_an_attempt_that_came_to_nothing_leaves_all_as_it_was(raft: Path) -> None:
    folder = RaftDir(raft.parent)
    folder.keep_ahead([b"keys"])
    for piece in b"first", b"second":
        folder.put([piece], ABOUT)
    folder.take_back()
    folder.take_back()
    assert [one.name for one in raft.rglob("*-*-*")] == ["2-7-1"]
    assert [one.name for one in raft.iterdir()] == ["snapshots"]


def test_a_crash_never_has_a_server_pass_for_one_that_got_the_state(tmp_path: Path) -> None:
    for step in range(1, 100):
        folder = tmp_path / str(step)
        (folder / "raft/snapshots/2-7-1").mkdir(parents=True)
        raft = RaftDir(folder)
        with failing(Disk(step, Crash)) as disk, suppress(Crash):
            raft.put([b"1"], ABOUT)
            raft.take_back()
        if raft.is_given:
            (snapshot,) = (folder / "raft/snapshots").iterdir()
            assert snapshot.name.startswith("3-90-"), disk.calls
        raft.take_back()
        assert [one.name for one in (folder / "raft/snapshots").iterdir()] == ["2-7-1"]
        if len(disk.calls) < step:
            return
    raise AssertionError("it never ends")


def test_what_has_counted_since_is_not_taken_back(raft: Path) -> None:
    folder = RaftDir(raft.parent)
    folder.put([b"1"], ABOUT)
    folder.settle()
    assert folder.is_given
    folder.take_back()
    assert not folder.is_given
    assert [one.name[:5] for one in (raft / "snapshots").iterdir()] == ["3-90-"]


def test_a_server_that_was_left_out_joins_as_a_new_one(raft: Path) -> None:
    RaftDir(raft.parent).leave_out()
    assert not raft.exists()
    assert (raft.parent / "raft-before-return/snapshots/2-7-1").exists()


def test_a_log_of_a_later_kind_is_refused(raft: Path) -> None:
    assert RaftDir(raft.parent).refusal is None
    (raft / "wal").mkdir()
    assert "WAL log store" in str(RaftDir(raft.parent).refusal)
