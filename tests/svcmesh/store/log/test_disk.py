"""Raft files: synced data survives any crash, and corruption is not mistaken for a crash."""

import shutil
from collections.abc import Sequence
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from unittest.mock import patch

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from svcmesh.errors import DecodeError, StorageError
from svcmesh.raft.types import (
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    SnapshotMeta,
    Term,
)
from svcmesh.store.log import disk as disk_module
from svcmesh.store.log.disk import (
    LOG_HEADER,
    CorruptLogError,
    LoadedState,
    MemoryDisk,
    RaftDisk,
    frame_of,
    replace_entries,
)
from svcmesh.store.log.snapshot_format import HEADER, encode_snapshot, open_snapshot_bytes
from tests.svcmesh.lib.disk.faults import Crash, Disk, disk_full_error, failing, failing_stat
from tests.svcmesh.store.log.disks import (
    HELD,
    ONE,
    SNAPSHOT,
    entry,
    loaded,
    populated_disk,
    save,
    start_over,
)

SAVES = [save(1, entry(1), entry(2)), save(2), save(3, entry(2, 3, b"yy"), entry(3, 3))]


def written(directory: Path) -> Path:
    disk = RaftDisk(directory)
    disk.load()
    for one in SAVES:
        disk.append(*one)
    disk.close()
    return directory / "log"


def test_log_that_cannot_be_examined_is_not_replaced(tmp_path):
    log = written(tmp_path)
    with (
        failing_stat(log, tmp_path / "snapshot"),
        pytest.raises(StorageError, match="output error"),
    ):
        RaftDisk(tmp_path).load()
    assert len(loaded(tmp_path).entries) == 3


def test_rewritten_log_has_bounded_frames(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_module, "FRAME_ENTRIES", 3)
    monkeypatch.setattr(disk_module, "FRAME_BYTES", 100)
    sizes = [1, 1, 1, 1, 60, 60, 500, 500, 1]
    entries = [entry(n, data=b"x" * size) for n, size in enumerate(sizes, start=1)]
    frames: list[int] = []

    def noted(state: HardState, of_one: Sequence[LogEntry]) -> bytes:
        frames.append(len(of_one))
        return frame_of(state, of_one)

    monkeypatch.setattr(disk_module, "frame_of", noted)
    disk = RaftDisk(tmp_path)
    disk.load()
    for kept in ([], entries):
        frames.clear()
        disk.rewrite(HardState(Term(1), ONE), kept)
        assert frames == ([3, 2, 1, 1, 1, 1] if kept else [0])
        assert list(loaded(tmp_path).entries) == kept
    disk.close()


def test_entry_replaces_existing_entries_from_its_index(tmp_path: Path) -> None:
    written(tmp_path)
    state = loaded(tmp_path)
    assert state.entries == (entry(1), entry(2, 3, b"yy"), entry(3, 3))
    assert state.hard_state == HardState(Term(3), ONE)
    assert state.warnings == ()


@pytest.mark.parametrize("room", [b"", bytes(100)], ids=["", "with-room"])
def test_write_torn_at_any_byte_preserves_synced_data(tmp_path: Path, room: bytes) -> None:
    path = written(tmp_path)
    content = path.read_bytes().rstrip(b"\0")
    ends = []
    for count in range(len(SAVES) + 1):
        directory = tmp_path / f"part{count}"
        disk = RaftDisk(directory)
        disk.load()
        for one in SAVES[:count]:
            disk.append(*one)
        disk.close()
        ends.append((disk.log_bytes, loaded(directory)))
    # A new log file always has a complete header.
    for cut in range(len(LOG_HEADER) if room else 0, len(content) + 1):
        path.write_bytes(content[:cut] + room)
        expected = [state for size, state in ends if size <= cut]
        state = loaded(tmp_path)
        wanted = expected[-1] if expected else LoadedState(HardState(), None, (), ())
        assert (state.hard_state, state.entries) == (wanted.hard_state, wanted.entries), cut
        disk = RaftDisk(tmp_path)
        disk.load()
        disk.append(*save(9, entry(len(state.entries) + 1, 9)))
        disk.close()
        assert loaded(tmp_path).entries == (*state.entries, entry(len(state.entries) + 1, 9))


@given(st.data())
def test_write_with_missing_sectors_preserves_synced_data(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    directory = tmp_path_factory.mktemp("raft")
    disk = RaftDisk(directory)
    disk.load()
    # Loading a torn log searches all preallocated bytes for a frame, which is slow.
    with patch.object(disk_module, "PREALLOCATE_BYTES", 8192):
        disk.append(*save(1, entry(1)))
    synced_bytes = disk.log_bytes
    disk.append(*save(1, *(entry(number, data=b"x" * 300) for number in range(2, 12))))
    sectors = range(0, disk.log_bytes, 512)
    disk.close()
    content = bytearray((directory / "log").read_bytes())
    for start in data.draw(st.sets(st.sampled_from(sectors), min_size=1)):
        lost = range(max(start, synced_bytes), start + 512)
        content[lost.start : lost.stop] = bytes(len(lost))
    (directory / "log").write_bytes(content)
    assert loaded(directory).entries == (entry(1),)


def test_preallocated_space_is_reused_across_restarts(tmp_path: Path) -> None:
    sizes = set()
    for number in range(1, 20):
        disk = RaftDisk(tmp_path)
        assert disk.load().warnings == ()
        disk.append(*save(1, entry(number)))
        disk.close()
        sizes.add((tmp_path / "log").stat().st_size)
    assert sizes == {disk_module.PREALLOCATE_BYTES}
    assert [one.index for one in loaded(tmp_path).entries] == list(range(1, 20))


@given(st.data())
def test_corruption_in_the_middle_is_rejected_with_instructions(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    directory = tmp_path_factory.mktemp("raft")
    path = written(directory)
    content = bytearray(path.read_bytes().rstrip(b"\0"))
    last_frame_bytes = len(content) - len(b"".join([content[: content.rfind(b"yy")]]))
    at = data.draw(st.integers(0, len(content) - last_frame_bytes - 60))
    content[at] ^= data.draw(st.sampled_from([1, 16, 128]))
    path.write_bytes(content)
    with pytest.raises(CorruptLogError, match="start it again to replicate all data"):
        loaded(directory)


def test_rewrite_keeps_only_the_given_entries(tmp_path: Path) -> None:
    written(tmp_path)
    disk = RaftDisk(tmp_path)
    disk.load()
    before = disk.log_bytes
    meta = SnapshotMeta(LogIndex(2), Term(3), Membership.of({ONE}))
    disk.write_snapshot(meta, [b"state", b"!"])
    disk.rewrite(HardState(Term(3), ONE), [entry(3, 3)])
    disk.append(*save(3, entry(4, 3)))
    assert disk.log_bytes < before
    with disk.open_snapshot() as kept:
        assert (kept.meta, b"".join(kept.state())) == (meta, b"state!")
    disk.close()
    state = loaded(tmp_path)
    assert state.snapshot == meta
    assert state.entries == (entry(3, 3), entry(4, 3))


def test_rewrite_drops_trailing_entries_when_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, write = populated_disk(tmp_path), disk_module.write_all

    def write_little(fd: int, part: bytes) -> None:
        if len(part) > 1000:
            raise disk_full_error()
        write(fd, part)

    monkeypatch.setattr(disk_module, "write_all", write_little)
    disk.rewrite(HardState(Term(2), ONE), [entry(1), entry(2, data=bytes(1000)), entry(3, 2)])
    disk.append(*save(2, entry(4, 2)))
    with pytest.raises(StorageError):
        disk.rewrite(HardState(Term(2), ONE), [entry(3, 2, bytes(1000))])
    disk.close()
    assert loaded(tmp_path).entries == (entry(3, 2), entry(4, 2))


@pytest.mark.parametrize("last", [1, 4], ids=["shorter log", "conflicting log"])
def test_crash_between_snapshot_and_log_rewrite_loses_no_later_entry(
    tmp_path: Path, last: int
) -> None:
    disk = RaftDisk(tmp_path)
    disk.load()
    disk.append(*save(1, *map(entry, range(1, last + 1))))
    disk.write_snapshot(replace(SNAPSHOT, term=Term(2)), [b"state"])
    disk.close()
    for later in (entry(3, 2), entry(4, 2)):
        disk = RaftDisk(tmp_path)
        disk.load()
        disk.append(*save(2, later))
        disk.close()
    assert loaded(tmp_path).entries == (entry(3, 2), entry(4, 2))


def steps_to_start_over(directory: Path) -> int:
    disk = populated_disk(directory)
    with failing(Disk(0, Crash)) as calls:
        start_over(disk)
    disk.close()
    return len(calls.calls)


def is_set_aside(directory: Path) -> bool:
    """Return True if the data is intact in the backup directory, False if still in place."""
    state = loaded(directory)
    if state.hard_state == HardState():
        assert (state.snapshot, state.entries) == (None, ())
        directory, state = directory / "replaced", loaded(directory / "replaced")
    assert (state.snapshot, state.entries, state.hard_state.term) == (SNAPSHOT, HELD[2:], 2)
    with RaftDisk(directory).open_snapshot() as snapshot:
        assert b"".join(snapshot.state()) == b"state"
    return directory.name == "replaced"


def test_crash_at_any_step_of_start_over_loses_nothing(tmp_path: Path) -> None:
    found = list[bool]()
    for step in range(1, steps_to_start_over(tmp_path / "count") + 1):
        disk = populated_disk(tmp_path / str(step))
        with failing(Disk(step, Crash)), pytest.raises(Crash):
            start_over(disk)
        disk.close()
        for again in range(1, 100):
            # The next start may crash, too.
            disk = RaftDisk(tmp_path / str(step))
            with failing(Disk(again, Crash)), suppress(Crash):
                disk.load()
                break
            disk.close()
        disk.close()
        found.append(is_set_aside(tmp_path / str(step)))
    assert found == sorted(found)
    assert {*found} == {False, True}


def test_disk_error_at_any_step_of_start_over_loses_nothing(tmp_path: Path) -> None:
    for step in range(1, steps_to_start_over(tmp_path / "count") + 1):
        directory = tmp_path / str(step)
        disk = populated_disk(directory)
        with failing(Disk(step, disk_full_error)):
            try:
                disk.set_aside("replaced")
            except StorageError:
                # Nothing has changed, so the server keeps running.
                disk.append(*save(2))
                disk.close()
                assert not is_set_aside(directory)
                continue
            with pytest.raises(StorageError):
                disk.rewrite(HardState(), ())
        disk.rewrite(HardState(), ())
        disk.append(*save(1, entry(1)))
        disk.close()
        assert loaded(directory).entries == (entry(1),)
        disk.rewrite(HardState(), ())
        disk.close()
        assert is_set_aside(directory)


@pytest.mark.parametrize("content", [None, b""])
def test_missing_log_with_existing_snapshot_is_rejected(
    tmp_path: Path, content: bytes | None
) -> None:
    populated_disk(tmp_path).close()
    (tmp_path / "log").unlink()
    if content is not None:
        (tmp_path / "log").write_bytes(content)
    with pytest.raises(CorruptLogError, match="log: the log is missing"):
        loaded(tmp_path)


def test_gap_between_snapshot_and_log_is_rejected(tmp_path: Path) -> None:
    disk = RaftDisk(tmp_path)
    disk.load()
    disk.rewrite(HardState(Term(1)), [entry(7)])
    disk.close()
    with pytest.raises(CorruptLogError, match="from 1 on are missing"):
        loaded(tmp_path)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_rejected_as_snapshot(content: bytes) -> None:
    with pytest.raises(DecodeError):
        open_snapshot_bytes(content)


def test_snapshot_with_infinite_index_is_rejected() -> None:
    about = msgpack.packb([inf, 1, SNAPSHOT.members.encode()])
    with pytest.raises(DecodeError):
        open_snapshot_bytes(HEADER + len(about).to_bytes(4) + about + bytes(32))


@given(st.data())
def test_corrupt_snapshot_is_detected_when_state_is_read(data: st.DataObject) -> None:
    content = bytearray(b"".join(encode_snapshot(SNAPSHOT, [b"state"])))
    at = data.draw(st.integers(0, len(content) - 1))
    content[at] ^= data.draw(st.integers(1, 255))
    with pytest.raises(DecodeError):
        list(open_snapshot_bytes(bytes(content)).state())


@given(st.data())
def test_truncated_snapshot_is_rejected(data: st.DataObject) -> None:
    content = b"".join(encode_snapshot(SNAPSHOT, [b"state"]))
    kept = data.draw(st.integers(0, len(content) - 1))
    with pytest.raises(DecodeError):
        list(open_snapshot_bytes(content[:kept]).state())


def test_invalid_snapshot_file_is_rejected_at_startup(tmp_path: Path) -> None:
    (tmp_path / "snapshot").write_bytes(b"something else")
    with pytest.raises(CorruptLogError, match="not a svcmesh Raft snapshot"):
        loaded(tmp_path)


def test_gap_between_frames_is_rejected(tmp_path: Path) -> None:
    frames = frame_of(*save(1, entry(1))) + frame_of(*save(1, entry(3)))
    (tmp_path / "log").write_bytes(LOG_HEADER + frames)
    with pytest.raises(CorruptLogError, match="before index 3 are missing"):
        loaded(tmp_path)


def test_gap_of_one_entry_after_the_snapshot_is_rejected(tmp_path: Path) -> None:
    with closing(populated_disk(tmp_path)) as disk:
        disk.rewrite(*save(2, entry(4, 2)))
    with pytest.raises(CorruptLogError, match="from 3 on are missing"):
        loaded(tmp_path)


@pytest.mark.parametrize("first", range(1, 7))
def test_new_entries_replace_all_from_their_first_index_on(first: int) -> None:
    entries = [entry(3), entry(4), entry(5)]
    replace_entries(entries, [entry(first, 2)])
    assert entries == [*map(entry, range(3, first)), entry(first, 2)]


def test_intact_frame_of_an_unknown_format_is_not_mistaken_for_a_torn_one(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(LOG_HEADER + frame_of(*save(1, entry(1)._replace(kind=99))))
    with pytest.raises(CorruptLogError, match="this version cannot read"):
        loaded(tmp_path)


def test_frame_beyond_the_size_limit_is_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames = [frame_of(*save(1, entry(size, data=bytes(size)))) for size in (1, 2)]
    monkeypatch.setattr(disk_module, "FRAME_BYTES_MAX", int.from_bytes(frames[0][:4]))
    (tmp_path / "log").write_bytes(LOG_HEADER + b"".join(frames))
    assert len(loaded(tmp_path).entries) == 1


def test_torn_entry_that_contains_a_frame_header_is_not_corruption(tmp_path: Path) -> None:
    lookalike = frame_of(*save(1))[:-1] + b"and more data"
    torn = frame_of(*save(1, entry(1, data=lookalike)))[:-1]
    (tmp_path / "log").write_bytes(LOG_HEADER + torn)
    assert loaded(tmp_path).entries == ()


@pytest.mark.parametrize(
    ("files", "warning"),
    [
        ({}, None),
        ({"log.tmp": b"from a crash during the first start"}, None),
        ({"log": LOG_HEADER, "leaving": b"backup"}, "Raft state was reset"),
        ({"log": LOG_HEADER, "leaving": b"backup", "servers.json": b""}, "Raft state was reset"),
        ({"log": LOG_HEADER, "clean-stop": b""}, "from a file backup"),
        ({"log": LOG_HEADER, "clean-stop": b"damaged"}, None),
        ({"log": b""}, "has lost its Raft log"),
    ],
)
def test_start_warns_once_if_the_server_may_have_forgotten_its_votes(
    tmp_path: Path, files: dict[str, bytes], warning: str | None
) -> None:
    (tmp_path / "backup").mkdir()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    assert [warning in one for one in loaded(tmp_path).warnings] == [True] * bool(warning)
    assert loaded(tmp_path).warnings == ()


@pytest.mark.parametrize("name", ["log", "snapshot"])
def test_unreadable_file_prevents_the_start(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    with pytest.raises(StorageError, match=f"cannot read .*{name}"):
        loaded(tmp_path)


def test_start_needs_no_disk_space_and_an_outdated_log_is_rewritten_only_once(
    tmp_path: Path,
) -> None:
    with closing(populated_disk(tmp_path)) as disk:
        disk.write_snapshot(replace(SNAPSHOT, index=9), [b"state"])
    with closing(RaftDisk(tmp_path)) as disk:
        with failing(Disk(0, Crash)) as faults:
            assert disk.load().entries == ()
        assert faults.calls == ["open"]
        for index in (10, 11):
            disk.append(*save(2, entry(index)))
    assert loaded(tmp_path).entries == (entry(10), entry(11))


def test_appends_after_a_restart_keep_the_entries_that_match_the_snapshot(tmp_path: Path) -> None:
    populated_disk(tmp_path).close()
    with closing(RaftDisk(tmp_path)) as disk:
        disk.load()
        disk.append(*save(2, entry(4, 2)))
    assert loaded(tmp_path).entries == (entry(3, 2), entry(4, 2))


@pytest.mark.parametrize("restarts", [False, True])
def test_snapshot_is_replaced_unless_the_stored_one_is_newer(
    tmp_path: Path, restarts: bool
) -> None:
    def stored_after_writing(index: int, state: bytes) -> bytes:
        disk.write_snapshot(replace(SNAPSHOT, index=index), [state])
        with disk.open_snapshot() as snapshot:
            return b"".join(snapshot.state())

    disk = populated_disk(tmp_path)
    if restarts:
        disk.close()
        (disk := RaftDisk(tmp_path)).load()
    with closing(disk):
        assert stored_after_writing(1, b"older") == b"state"
        assert stored_after_writing(2, b"same index") == b"same index"
        start_over(disk)
        assert stored_after_writing(1, b"new cluster") == b"new cluster"


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("name", ["log", "snapshot", ""])
def test_deleted_files_are_noticed_by_a_later_append_and_can_be_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, restarts: bool
) -> None:
    def is_noticed() -> bool:
        disk.append(*save(2))
        return disk.is_gone

    monkeypatch.setattr(disk_module, "FILE_CHECK_INTERVAL_S", 0)
    disk = populated_disk(tmp_path)
    if restarts:
        disk.close()
        (disk := RaftDisk(tmp_path)).load()
    with closing(disk):
        assert not is_noticed()
        (tmp_path / name).unlink() if name else shutil.rmtree(tmp_path)
        assert is_noticed()
        disk.write_snapshot(SNAPSHOT, [b"state"])
        disk.rewrite(*save(2, entry(3, 2)))
        assert not disk.is_gone
        assert loaded(tmp_path).snapshot == SNAPSHOT
        start_over(disk)
        assert not is_noticed()


def test_memory_disk_tracks_the_log_size_and_forgets_everything_when_set_aside() -> None:
    disk = MemoryDisk()
    disk.write_snapshot(SNAPSHOT, [b"state"])
    disk.append(*save(1, entry(1, data=bytes(100)), entry(2, data=bytes(100))))
    assert disk.log_bytes > 200
    disk.set_aside("replaced")
    assert disk.log_bytes == 0
    with pytest.raises(StorageError):
        disk.open_snapshot()


def test_damage_before_a_frame_at_the_very_end_of_the_file_is_corruption(tmp_path: Path) -> None:
    damaged = frame_of(*save(1, entry(1)))[:-1] + b"?"
    (tmp_path / "log").write_bytes(LOG_HEADER + damaged + frame_of(*save(2)))
    with pytest.raises(CorruptLogError):
        loaded(tmp_path)
