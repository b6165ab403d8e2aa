"""Raft writes reach the disk, and not only the page cache, before they are reported as done."""

import os
from pathlib import Path

import pytest

from svcmesh.store.log.disk import RaftDisk
from tests.svcmesh.store.log.test_disk import entry, save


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
