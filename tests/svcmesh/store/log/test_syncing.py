"""Raft writes reach the disk, and not only the page cache, before they are reported as done."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from svcmesh.errors import StorageError
from svcmesh.store.log import disk as disk_module
from svcmesh.store.log.disk import RaftDisk
from tests.svcmesh.lib.disk.faults import disks_failing_at_each_step, reporting_failure
from tests.svcmesh.lib.disk.power_loss import after_power_losses, closing_every_file_in
from tests.svcmesh.store.log.disks import SNAPSHOT, entry, loaded, populated_disk, save, start_over


def test_log_is_appended_to_synchronously(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flags: dict[str, int] = {}
    real_open = os.open

    def recording(path: Path, given: int, *mode: int) -> int:
        flags[Path(path).name] = given
        return real_open(path, given, *mode)

    monkeypatch.setattr(os, "open", recording)
    disk = RaftDisk(tmp_path)
    disk.load()
    disk.append(*save(1, entry(1)))
    disk.close()
    assert flags["log"] & os.O_DSYNC


def test_new_log_is_synced_before_its_rename_and_the_directory_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, log = RaftDisk(tmp_path), tmp_path / "log"
    disk.load()
    disk.append(*save(1, entry(1)))
    old, synced = log.stat().st_ino, list[tuple[int, int]]()
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append((os.fstat(fd).st_ino, log.stat().st_ino))
    )
    disk.rewrite(*save(2, entry(1)))
    disk.close()
    new = log.stat().st_ino
    assert synced == [(new, old), (tmp_path.stat().st_ino, new)]


def stored(directory: Path) -> tuple[int, int | None, tuple[int, ...]]:
    """Return the term, the snapshot's index and the entries' indexes that a restart would load."""
    state = loaded(directory)
    if state.snapshot is not None:
        with RaftDisk(directory).open_snapshot() as snapshot:
            assert b"".join(snapshot.state()) == b"state"
    indexes = tuple(one.index for one in state.entries)
    return state.hard_state.term, state.snapshot and state.snapshot.index, indexes


def compact(disk: RaftDisk) -> None:
    disk.write_snapshot(replace(SNAPSHOT, index=3, term=2), [b"state"])
    disk.rewrite(*save(2))


def install_snapshot(disk: RaftDisk) -> None:
    disk.write_snapshot(replace(SNAPSHOT, index=9, term=2), [b"state"])
    disk.rewrite(*save(3))


POPULATED, EMPTY = (2, 2, (3,)), (0, None, ())
PROCEDURES = {
    "append": (lambda disk: disk.append(*save(3, entry(4, 3))), [(3, 2, (3, 4))]),
    "rewrite": (lambda disk: disk.rewrite(*save(3, entry(3, 3))), [(3, 2, (3,))]),
    "compact": (compact, [(2, 3, (3,)), (2, 3, ())]),
    "install snapshot": (install_snapshot, [(2, 9, ()), (3, 9, ())]),
    "start over": (start_over, [EMPTY]),
}
"""Each procedure, and the states through which it takes a `populated_disk`."""


@pytest.fixture(autouse=True)
def small_log_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_module, "PREALLOCATE_BYTES", 256)


@pytest.mark.parametrize("name", PROCEDURES)
def test_power_loss_leaves_a_complete_state_and_undoes_nothing_that_has_returned(
    tmp_path: Path, name: str
) -> None:
    procedure, states = PROCEDURES[name]
    with closing_every_file_in(tmp_path), closing(populated_disk(tmp_path)) as disk:
        outcomes = after_power_losses(tmp_path, lambda: procedure(disk), stored)
    assert outcomes == ({POPULATED, *states}, {states[-1]})


@pytest.mark.parametrize("name", PROCEDURES)
def test_disk_error_at_any_step_is_raised_and_the_procedure_can_be_repeated(
    tmp_path: Path, name: str
) -> None:
    procedure, states = PROCEDURES[name]
    for step, faults in enumerate(disks_failing_at_each_step(lambda: OSError(errno.EIO, ""))):
        directory = tmp_path / str(step)
        with closing(populated_disk(directory)) as disk:
            with reporting_failure(faults, StorageError):
                procedure(disk)
            assert not (directory / "snapshot.tmp").exists() or faults.calls[-1] == "replace"
            procedure(disk)
        assert stored(directory) == states[-1], faults.calls


def test_power_loss_while_starting_over_keeps_the_old_state_in_place_or_in_the_backup(
    tmp_path: Path,
) -> None:
    def stored_and_backup(copy: Path) -> tuple[object, object]:
        return stored(copy), stored(copy / "replaced")

    with closing(populated_disk(tmp_path)) as disk:
        outcomes = after_power_losses(tmp_path, lambda: start_over(disk), stored_and_backup)
    assert outcomes == ({(POPULATED, EMPTY), (EMPTY, POPULATED)}, {(EMPTY, POPULATED)})


def test_first_write_survives_a_power_loss(tmp_path: Path) -> None:
    def start_and_write() -> None:
        with closing(RaftDisk(tmp_path / "raft")) as disk:
            disk.load()
            disk.append(*save(1, entry(1)))

    outcomes = after_power_losses(tmp_path, start_and_write, lambda copy: stored(copy / "raft"))
    assert outcomes == ({EMPTY, (1, None, (1,))}, {(1, None, (1,))})


def test_torn_write_is_durably_removed_at_startup(tmp_path: Path) -> None:
    populated_disk(tmp_path).close()
    with (tmp_path / "log").open("ab") as log:
        log.write(b"torn")
    outcomes = after_power_losses(
        tmp_path, lambda: loaded(tmp_path), lambda copy: len(loaded(copy).warnings)
    )
    assert outcomes == ({1, 0}, {0})


def test_short_writes_are_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:20], at))
    with closing(populated_disk(tmp_path)) as disk:
        disk.append(*save(2, entry(4, 2)))
    assert stored(tmp_path) == (2, 2, (3, 4))


def test_snapshots_of_the_new_cluster_are_stored_after_a_disk_error_while_starting_over(
    tmp_path: Path,
) -> None:
    for step, faults in enumerate(disks_failing_at_each_step(lambda: OSError(errno.EIO, ""))):
        with closing(populated_disk(tmp_path / str(step))) as disk:
            disk.set_aside("replaced")
            with reporting_failure(faults, StorageError):
                disk.rewrite(*save(1))
            disk.rewrite(*save(1))
            disk.write_snapshot(replace(SNAPSHOT, index=1), [b"state"])
        assert stored(tmp_path / str(step)) == (1, 1, ()), faults.calls
