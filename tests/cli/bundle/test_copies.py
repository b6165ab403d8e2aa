"""Deleting the old copies that the single file has unpacked."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from cli.bundle.copies import delete_old_copies, is_copy
from tests.support.kernel_features import needs_nofollow

NAME = f"svcmesh-{'0a' * 16}"
DAY_S = 86_400


def unpack(path: Path) -> Path:
    """Create a directory with a file in it, modified at the time 0."""
    path.mkdir()
    (path / "file").touch()
    os.utime(path, (0, 0))
    return path


@pytest.mark.parametrize("name", [NAME, f"{NAME}.aB3dE9"])
@pytest.mark.parametrize(("age_s", "is_kept"), [(DAY_S, True), (DAY_S + 1, False)])
def test_copy_is_deleted_after_a_day(tmp_path: Path, name: str, age_s: int, is_kept: bool) -> None:
    unpack(tmp_path / name)
    delete_old_copies(tmp_path, now_utc=age_s)
    assert os.listdir(tmp_path) == ([name] if is_kept else [])


@pytest.mark.parametrize("name", ["svcmesh", "svcmesh-backup", f"{NAME}.old", f"my-{NAME}"])
def test_directory_with_another_name_is_kept(tmp_path: Path, name: str) -> None:
    other = unpack(tmp_path / name)
    delete_old_copies(tmp_path, now_utc=2 * DAY_S)
    assert (other / "file").exists()
    assert not is_copy(other)


@needs_nofollow
def test_link_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / NAME).symlink_to(unpack(tmp_path / "data"))
    delete_old_copies(tmp_path, now_utc=2 * DAY_S)
    assert (tmp_path / NAME / "file").exists()


def test_copy_of_another_user_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    copy = unpack(tmp_path / NAME)
    monkeypatch.setattr(os, "geteuid", lambda: copy.stat().st_uid + 1)
    delete_old_copies(tmp_path, now_utc=2 * DAY_S)
    assert (copy / "file").exists()


def test_copy_is_kept_until_its_process_exits_even_after_exec(tmp_path: Path) -> None:
    copy = unpack(tmp_path / NAME)
    program = (
        "import os, pathlib, sys; from svcmesh_cli.bundle.copies import lock_if_copy;"
        "lock_if_copy(pathlib.Path(sys.argv[1])); os.execvp('sh', ['sh', '-c', 'echo; cat'])"
    )
    command = [sys.executable, "-c", program, copy]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"\n"
        delete_old_copies(tmp_path, now_utc=2 * DAY_S)
        assert (copy / "file").exists()
    delete_old_copies(tmp_path, now_utc=2 * DAY_S)
    assert not copy.exists()


def test_exclusive_lock_on_the_copy_does_not_block_a_command(tmp_path):
    program = (
        "import fcntl, os, pathlib; from svcmesh_cli.bundle.copies import lock_if_copy;"
        "fcntl.flock(os.open('.', os.O_RDONLY), fcntl.LOCK_EX); lock_if_copy(pathlib.Path.cwd())"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=unpack(tmp_path / NAME), timeout=60)
    assert done.returncode == 0
