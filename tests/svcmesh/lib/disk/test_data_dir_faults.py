"""The data directory survives crashes and disk errors at every step of a commit."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from tests.svcmesh.lib.disk.faults import Crash, Disk, failing
from tests.svcmesh.lib.disk.power_loss import after_power_losses

OLD = {"node-id": b"old", "epoch": b"1", "serf/peers.json": b"[1]", "services/a": b"{}"}
NEW = {"node-id": b"newer", "epoch": b"22", "serf/peers.json": b"[1, 2]", "services/a": b'{"x": 1}'}


def read(root: Path) -> dict[str, bytes | None]:
    """Return the content that a restarted agent would load."""
    data_dir = DataDir(root, journaled=("services/",))
    found = {name: data_dir._read(name) for name in OLD}
    data_dir.close()
    return found


def with_old(root: Path) -> DataDir:
    data_dir = DataDir(root, journaled=("services/",))
    data_dir.commit(dict(OLD))
    return data_dir


def steps(directory: Path) -> int:
    """Return the number of system calls that a commit makes."""
    data_dir = with_old(directory / "count")
    with failing(Disk(0, Crash)) as disk:
        data_dir.commit(dict(NEW))
    data_dir.close()
    return len(disk.calls)


def test_a_crash_at_any_step_leaves_every_file_old_or_new(tmp_path: Path) -> None:
    for step in range(1, steps(tmp_path) + 1):
        root = tmp_path / str(step)
        data_dir = with_old(root)
        with failing(Disk(step, Crash)) as disk, pytest.raises(Crash):
            data_dir.commit(dict(NEW))
        data_dir.close()
        for name, content in read(root).items():
            assert content in (OLD[name], NEW[name]), (step, disk.calls[-1], name)
        again = DataDir(root, journaled=("services/",))
        again.commit(dict(NEW))
        again.close()
        assert read(root) == NEW, step


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO, errno.EROFS])
def test_disk_error_at_any_step_loses_nothing_and_can_be_retried(
    tmp_path: Path, number: int
) -> None:
    def make_error() -> OSError:
        return OSError(number, os.strerror(number))

    for step in range(1, steps(tmp_path) + 1):
        root = tmp_path / str(step)
        data_dir = with_old(root)
        with failing(Disk(step, make_error)) as disk, pytest.raises(StorageError) as caught:
            data_dir.commit(dict(NEW))
        assert str(root) in str(caught.value), "the message names the directory"
        assert os.strerror(number) in str(caught.value)
        for name in OLD:
            assert data_dir._read(name) in (OLD[name], NEW[name]), (step, disk.calls[-1], name)
        assert not list(root.rglob("*.tmp")), (step, disk.calls[-1])
        data_dir.commit(dict(NEW))
        data_dir.close()
        assert read(root) == NEW, (step, disk.calls[-1])


def test_registration_is_not_stored_if_a_file_in_its_commit_fails(tmp_path: Path) -> None:
    data_dir = with_old(tmp_path)
    with pytest.raises(StorageError):
        data_dir.commit({"services/a": b"new", "missing/file": b""})
    data_dir.close()
    assert read(tmp_path) == OLD


def test_content_is_fsynced_before_it_is_renamed(tmp_path: Path) -> None:
    data_dir = with_old(tmp_path)
    with failing(Disk(0, Crash)) as disk:
        data_dir.commit({name: NEW[name] for name in ("node-id", "epoch")})
    data_dir.close()
    for at, call in enumerate(disk.calls):
        if call in ("replace", "rename"):
            assert disk.calls[at - 1] == "fsync", disk.calls
    assert disk.calls[-1] == "fsync", "the directory is synced after the last rename"


def test_files_are_accessible_only_to_their_owner(tmp_path: Path) -> None:
    data_dir = with_old(tmp_path / "data")
    data_dir.close()
    for path in (tmp_path / "data").rglob("*"):
        assert path.stat().st_mode & 0o077 == 0, path
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700


def test_second_agent_is_given_the_pid_of_the_lock_holder(tmp_path: Path) -> None:
    first = DataDir(tmp_path)
    with pytest.raises(StorageError) as caught:
        DataDir(tmp_path)
    assert str(caught.value) == (
        f"data_dir {tmp_path}: in use by another agent (process {os.getpid()})"
    )
    first.close()
    DataDir(tmp_path).close()


def test_power_loss_leaves_each_file_old_or_new_and_the_journal_changes_last(
    tmp_path: Path,
) -> None:
    new = NEW | {"node-id": None}
    with closing(with_old(tmp_path)) as data_dir:
        during, afterward = after_power_losses(
            tmp_path, lambda: data_dir.commit(new), lambda copy: frozenset(read(copy).items())
        )
    assert afterward == {frozenset(new.items())}
    for found in during - afterward:
        assert found <= OLD.items() | new.items()
        assert dict(found)["services/a"] == OLD["services/a"]


def test_power_loss_during_the_first_start_is_not_reported_as_data_loss(tmp_path: Path) -> None:
    def restart(copy: Path) -> tuple[bool, tuple[str, ...]]:
        with closing(DataDir(copy / "data")) as data_dir:
            return data_dir.is_new, tuple(data_dir.warnings)

    def start() -> None:
        with closing(DataDir(tmp_path / "data")) as data_dir:
            data_dir.commit({"epoch": b"1"})

    assert after_power_losses(tmp_path, start, restart) == (
        {(True, ()), (False, ())},
        {(False, ())},
    )
