"""The record of a clean stop reveals lost journal entries, and never reports a loss falsely."""

from contextlib import closing

import pytest

from svcmesh.lib.disk.data_dir import (
    CLEAN_STOP,
    DAMAGED,
    JOURNAL,
    OTHER_CLEAN_STOPS,
    RUNNING,
    DataDir,
)
from tests.svcmesh.lib.disk.faults import Disk, disk_full_error, failing
from tests.svcmesh.lib.disk.power_loss import after_power_losses


def started(root):
    return closing(DataDir(root, journaled=["services/"]))


def run_once(root, *, is_clean=True):
    with started(root) as data_dir:
        data_dir.record_start()
        data_dir.commit({"epoch": b"10", "services/a": b"superseded"})
        data_dir.commit({"services/a": b"current", "services/b": b"last"})
        if is_clean:
            data_dir.record_clean_stop()


def is_damaged(root):
    with started(root) as data_dir:
        return data_dir.has_entry(DAMAGED)


def edit_journal(root, edit):
    (root / JOURNAL).write_bytes(edit((root / JOURNAL).read_bytes()))


def without_last_line(content):
    return b"".join(content.splitlines(keepends=True)[:-1])


EDITS = {
    "none": lambda content: content,
    "torn line": lambda content: content[:-3],
    "missing line": without_last_line,
    "damaged line": lambda content: content.replace(b"current", b"?"),
    "damaged superseded line": lambda content: content.replace(b"superseded", b"?"),
}


@pytest.mark.parametrize(
    ("is_clean", "edit", "is_marked", "losses", "warnings"),
    [
        (True, "none", False, 0, 0),
        (True, "torn line", True, 1, 2),
        (True, "missing line", True, 1, 1),
        (True, "damaged line", True, 1, 1),
        (True, "damaged superseded line", False, 1, 1),
        (False, "none", False, 0, 0),
        (False, "torn line", False, 0, 1),
        (False, "damaged line", True, 1, 1),
    ],
)
def test_journal_stays_marked_as_damaged_if_acknowledged_entries_may_be_lost(
    tmp_path, is_clean, edit, is_marked, losses, warnings
):
    run_once(tmp_path, is_clean=is_clean)
    edit_journal(tmp_path, EDITS[edit])
    with started(tmp_path) as data_dir:
        assert data_dir.has_entry(DAMAGED) is is_marked
        assert (len(data_dir.losses), len(data_dir.warnings)) == (losses, warnings)
        if is_marked:
            data_dir.record_start()
    assert is_damaged(tmp_path) is is_marked


def test_damage_is_marked_although_the_disk_is_full(tmp_path, monkeypatch):
    def refuse(*_):
        raise disk_full_error()

    run_once(tmp_path)
    edit_journal(tmp_path, without_last_line)
    with monkeypatch.context() as full:
        full.setattr("os.write", refuse)
        data_dir = DataDir(tmp_path, journaled=["services/"])
        data_dir.record_start()
    with closing(data_dir):
        assert data_dir.has_entry(DAMAGED)
        data_dir.record_start()
        data_dir.commit({"services/c": b"new"})
    assert is_damaged(tmp_path)


def test_record_is_ignored_after_a_release_that_does_not_know_it_has_run(tmp_path):
    run_once(tmp_path)
    (tmp_path / "epoch").write_bytes(b"11")
    edit_journal(tmp_path, without_last_line)
    assert not is_damaged(tmp_path)


def test_record_still_applies_after_a_start_that_changed_no_journal_entry(tmp_path):
    run_once(tmp_path)
    with started(tmp_path) as data_dir:
        data_dir.commit({"node-id": b"1"})
    edit_journal(tmp_path, without_last_line)
    assert is_damaged(tmp_path)


@pytest.mark.parametrize("first", [None, DataDir.record_start, DataDir.record_clean_stop])
def test_power_loss_during_a_change_after_a_clean_stop_is_not_damage(tmp_path, first):
    def change():
        if first is not None:
            first(data_dir)
        data_dir.commit({"services/b": None})

    run_once(tmp_path, is_clean=first is not DataDir.record_clean_stop)
    with started(tmp_path) as data_dir:
        data_dir.load("epoch", int)
        assert after_power_losses(tmp_path, change, is_damaged) == ({False}, {False})


def test_record_adds_no_disk_operation_to_later_changes(tmp_path):
    run_once(tmp_path)
    with started(tmp_path) as data_dir:
        data_dir.commit({"services/b": None})
        with failing(Disk(0, OSError)) as disk:
            data_dir.commit({"services/a": None})
    assert disk.calls == ["open", "write", "fdatasync"]


def test_running_agent_keeps_a_record_for_backups_to_copy(tmp_path):
    run_once(tmp_path)
    with started(tmp_path) as data_dir:
        data_dir.record_start()
        data_dir.commit({"services/b": None})
    assert (tmp_path / CLEAN_STOP).read_bytes() == RUNNING


def test_stop_before_the_epoch_is_known_records_nothing(tmp_path):
    with started(tmp_path) as data_dir:
        data_dir.record_clean_stop()
    assert not (tmp_path / CLEAN_STOP).exists()


def test_agent_starts_after_a_crash_before_its_first_epoch_was_written(tmp_path):
    with started(tmp_path) as data_dir:
        data_dir.record_start()
    assert not is_damaged(tmp_path)


@pytest.mark.parametrize(
    ("restored", "is_from_backup"),
    [
        ({}, False),
        ({"epoch": b"11"}, False),
        ({"epoch": b""}, False),
        ({"epoch": b"9"}, True),
        ({CLEAN_STOP: RUNNING}, True),
    ],
)
def test_restored_backup_durably_empties_the_other_records(tmp_path, restored, is_from_backup):
    def read_others(copy):
        return tuple((copy / name).read_bytes() for name in OTHER_CLEAN_STOPS)

    run_once(tmp_path)
    (tmp_path / "raft").mkdir()
    for name, content in (dict.fromkeys(OTHER_CLEAN_STOPS, b"end") | restored).items():
        (tmp_path / name).write_bytes(content)
    _, afterward = after_power_losses(tmp_path, lambda: DataDir(tmp_path).close(), read_others)
    assert afterward == {(b"", b"") if is_from_backup else (b"end", b"end")}
