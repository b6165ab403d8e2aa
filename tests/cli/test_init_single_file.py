"""The checks of the single file's location, before `svcmesh init` installs a unit for it."""

import os
from pathlib import Path

import pytest

from cli.commands.init import single_file
from cli.commands.init.single_file import location_problem
from svcmesh.lib import installation
from tests.cli.conftest import Run

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="the files must belong to root")


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file in a suitable place, if the parents of `tmp_path` are ignored."""
    traversed = single_file._traversed
    monkeypatch.setattr(
        single_file,
        "_traversed",
        lambda path: (p for p in traversed(path) if tmp_path in p.parents),
    )
    for name in ("bin", "opt"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "svcmesh").touch()
    for path in tmp_path.rglob("*"):
        path.chmod(0o755)
    return tmp_path / "bin/svcmesh"


@needs_root
@pytest.mark.parametrize("is_directory", [False, True])
@pytest.mark.parametrize(
    ("mode", "owner", "problem"),
    [
        (0o755, 0, ""),
        (0o775, 0, "users other than root can write {}"),
        (0o757, 0, "users other than root can write {}"),
        (0o755, 100, "users other than root can write {}"),
        (0o754, 0, "the user svcmesh cannot access {}"),
    ],
)
def test_only_root_may_write_and_the_agent_must_reach_the_file(
    program: Path, is_directory: bool, mode: int, owner: int, problem: str
) -> None:
    path = program.parent if is_directory else program
    path.chmod(mode)
    os.chown(path, owner, 0)
    assert location_problem(program) == problem.format(path)


@needs_root
def test_agent_must_read_the_file_but_need_not_list_its_directory(program: Path) -> None:
    program.parent.chmod(0o711)
    program.chmod(0o711)
    assert location_problem(program) == f"the user svcmesh cannot access {program}"


@needs_root
def test_target_of_a_link_is_checked_too(tmp_path: Path, program: Path) -> None:
    program.unlink()
    program.symlink_to("../opt/svcmesh")
    assert location_problem(program) == ""
    (tmp_path / "opt").chmod(0o777)
    assert location_problem(program) == f"users other than root can write {tmp_path}/opt"


def test_directory_that_the_sandbox_hides_is_rejected() -> None:
    assert location_problem(Path("/tmp/svcmesh")) == "the unit's sandbox hides /tmp"


@pytest.mark.parametrize("path", ["/opt/my tools/svcmesh", "/opt/100%/svcmesh", "/opt/$x/svcmesh"])
def test_path_that_systemd_would_interpret_is_rejected(path: str) -> None:
    assert location_problem(Path(path)) == "its path has spaces or special characters"


@pytest.mark.parametrize(
    ("text", "is_outdated"),
    [
        (f"{single_file.UNIT_HEADER}[Service]\n", True),
        (f"{single_file.UNIT_HEADER}[Service]\nFileDescriptorStoreMax=64\n", True),
        (f"{single_file.UNIT_HEADER}[Service]\nRestartForceExitStatus=75\n", False),
        ("# Written by hand.\n[Service]\n", False),
        (None, False),
    ],
)
def test_only_an_old_unit_from_init_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str | None, is_outdated: bool
) -> None:
    monkeypatch.setattr(installation, "UNIT_FILE", tmp_path / "unit")
    if text is not None:
        (tmp_path / "unit").write_text(text)
    assert ("-update-unit" in installation.unit_warning()) is is_outdated


@pytest.mark.parametrize(
    ("flags", "complaint"), [((), "needs the single file"), (("-node=a",), "cannot be combined")]
)
def test_update_unit_rejects_other_installations_and_flags(
    run: Run, flags: tuple[str, ...], complaint: str
) -> None:
    result = run("init", "-update-unit", *flags)
    assert (result.status, complaint in result.err) == (1, True)
