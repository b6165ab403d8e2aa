"""After a clean stop, damage at the end of the Raft log is not mistaken for a torn write."""

from contextlib import closing

import pytest

from svcmesh.raft.types import HardState, Membership, SnapshotMeta
from svcmesh.store.log.clean_stop import CleanStop, LogEnd
from svcmesh.store.log.disk import CorruptLogError, RaftDisk
from tests.svcmesh.lib.disk.faults import Disk, failing
from tests.svcmesh.store.log.disks import entry, loaded, populated_disk, save


def stopped(directory, *saves):
    """Write a log and stop cleanly. Return the log without its preallocated space."""
    with closing(RaftDisk(directory)) as disk:
        disk.load()
        for one in saves:
            disk.append(*one)
        disk.record_clean_stop()
    return (directory / "log").read_bytes()[: disk.log_bytes]


@pytest.mark.parametrize(
    "last",
    [(HardState(1), [entry(2)]), (HardState(2), []), save(1)],
    ids=["entry", "term", "vote"],
)
def test_any_cut_or_flipped_bit_prevents_every_start(tmp_path, last):
    content = stopped(tmp_path, (HardState(1), [entry(1)]), last)
    for at, byte in enumerate(content):
        for damaged in (content[:at], content[:at] + bytes([byte ^ 1]) + content[at + 1 :]):
            (tmp_path / "log").write_bytes(damaged)
            with pytest.raises(CorruptLogError, match=r"/log: .* move .* away"):
                loaded(tmp_path)
    (tmp_path / "log").write_bytes(content)
    assert loaded(tmp_path).hard_state == last[0]


def test_run_without_writes_records_the_same_end(tmp_path):
    stopped(tmp_path, save(1, entry(1)), save(1, entry(2)))
    (tmp_path / "log").write_bytes(stopped(tmp_path)[:-1])
    with pytest.raises(CorruptLogError, match=r"at index 2 .* up to index 1 "):
        loaded(tmp_path)


def test_lost_snapshot_is_noticed_although_the_log_has_no_entries(tmp_path):
    with closing(RaftDisk(tmp_path)) as disk:
        disk.load()
        disk.write_snapshot(SnapshotMeta(5, 1, Membership(("one",))), [b"state"])
        disk.rewrite(*save(1))
        disk.record_clean_stop()
    (tmp_path / "snapshot").unlink()
    with pytest.raises(CorruptLogError, match="at index 5"):
        loaded(tmp_path)


def test_next_run_may_shorten_the_log_and_crash_in_a_write(tmp_path):
    stopped(tmp_path, save(3, entry(1, 2), entry(2, 2)))
    with closing(RaftDisk(tmp_path)) as disk:
        disk.load()
        disk.append(*save(3, entry(1)))
        disk.append(*save(3, entry(2)))
    (tmp_path / "log").write_bytes((tmp_path / "log").read_bytes()[: disk.log_bytes - 1])
    assert loaded(tmp_path).entries == (entry(1),)


def test_log_that_an_earlier_release_has_rewritten_is_accepted(tmp_path):
    stopped(tmp_path, *(save(1, entry(index)) for index in (1, 2, 3)))
    shorter = stopped(tmp_path / "other", save(2, *map(entry, (1, 2, 3))))
    (tmp_path / "log").write_bytes(shorter)
    assert len(loaded(tmp_path).entries) == 3


@pytest.mark.parametrize("is_moved", [False, True])
def test_log_that_was_set_aside_is_not_missed(tmp_path, is_moved):
    with closing(RaftDisk(tmp_path)) as disk:
        disk.load()
        disk.append(*save(1, entry(1)))
        disk.set_aside("backup")
        if is_moved:
            disk.rewrite(HardState(), [])
        disk.record_clean_stop()
    assert loaded(tmp_path).entries == ()


@pytest.mark.parametrize("step", ["write", "remove"])
def test_record_of_a_clean_stop_changes_durably(tmp_path, step):
    record, end = CleanStop(tmp_path), LogEnd(1, False, 1, 1)
    record.write(end)
    with failing(Disk(0, OSError)) as disk:
        record.write(end) if step == "write" else record.remove()
    changed_at = disk.calls.index("replace" if step == "write" else "unlink")
    assert "fsync" in disk.calls[changed_at:]


@pytest.mark.parametrize("write", [RaftDisk.append, RaftDisk.rewrite])
def test_recorded_end_includes_entries_after_the_snapshot(tmp_path, write):
    with closing(populated_disk(tmp_path)) as disk:
        before = (tmp_path / "log").read_bytes()
        write(disk, *save(2, entry(3, 2), entry(4, 2)))
        disk.record_clean_stop()
    (tmp_path / "log").write_bytes(before)
    with pytest.raises(CorruptLogError, match="at index 4"):
        loaded(tmp_path)


def test_stop_after_a_refused_start_keeps_the_record(tmp_path):
    (tmp_path / "log").write_bytes(stopped(tmp_path, save(1, entry(1)))[:-1])
    for _ in range(2):
        with closing(RaftDisk(tmp_path)) as disk:
            with pytest.raises(CorruptLogError):
                disk.load()
            disk.record_clean_stop()
