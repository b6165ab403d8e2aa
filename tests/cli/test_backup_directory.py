"""Tests for the snapshot agent's backup retention."""

import os
import time
from pathlib import Path

import pytest

from tests.cli.backups import back_up, directory, files, write_snapshot


@pytest.mark.parametrize("retain", [0, 1, 8])
def test_the_most_recently_saved_backups_are_retained(tmp_path: Path, retain: int) -> None:
    saved = []
    for _ in range(12):
        saved.append(back_up(tmp_path, retain))
        assert files(tmp_path) == set(saved[-retain:])


def test_files_that_the_agent_did_not_write_are_kept_and_not_counted(tmp_path: Path) -> None:
    names = ["2001-01-01T000000Z", "2999-01-01T000000Z", "before-upgrade"]
    foreign = {tmp_path / f"svcmesh-{name}.snap" for name in names}
    foreign.add(back_up(tmp_path, 2))  # replaced below
    for file in foreign:
        write_snapshot(file)
    saved = [back_up(tmp_path, 2) for _ in range(4)]
    assert files(tmp_path) == foreign | set(saved[-2:])


@pytest.mark.parametrize(
    "other", [{"cluster": "b", "index": 9}, {"index": 4}, {"lock_key": "daily"}], ids=str
)
def test_backups_of_another_cluster_history_or_job_are_kept(tmp_path: Path, other) -> None:
    before = [back_up(tmp_path, 2) for _ in range(2)]
    after = [back_up(tmp_path, 2, **other) for _ in range(4)]
    assert files(tmp_path) == {*before, *after[-2:]}


def test_clusters_that_share_a_directory_each_rotate_their_own_backups(tmp_path: Path) -> None:
    saved = [back_up(tmp_path, 2, cluster=cluster) for cluster in "abababab"]
    assert files(tmp_path) == set(saved[-4:])


def test_damaged_manifest_deletes_nothing(tmp_path: Path) -> None:
    first = back_up(tmp_path, 1)
    (manifest,) = tmp_path.glob(".*.json")
    manifest.write_bytes(b"\xff{")
    assert {first, back_up(tmp_path, 1)} == files(tmp_path)


def test_failed_save_leaves_no_file(tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError):
        directory(tmp_path).add(lambda _: 1 / 0)
    assert not list(tmp_path.iterdir())


def test_only_the_agents_own_partial_files_are_removed(tmp_path: Path) -> None:
    (tmp_path / "svcmesh-2026-01-01T000000Z.snap.unverified").touch()
    (manual := tmp_path / "svcmesh-manual.snap.unverified").touch()
    directory(tmp_path).remove_partial_files()
    assert files(tmp_path) == {manual}


def test_last_backup_ignores_other_writers_and_future_timestamps(tmp_path: Path) -> None:
    file = back_up(tmp_path, 2)
    os.utime(file, (time.time() - 60,) * 2)
    last = directory(tmp_path).last_backup()
    assert last is not None
    assert (last.file, last.age_s >= 60) == (file, True)
    assert directory(tmp_path, writer="other host").last_backup() is None
    os.utime(file, (time.time() + 3600,) * 2)
    assert directory(tmp_path).last_backup() is None
