"""Tests for `svcmesh consul-link`, with an installation and a PATH in a temporary directory."""

import sys
from pathlib import Path

import pytest

from tests.cli.conftest import Run


def install(path: Path) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(path.name)
    path.chmod(0o755)
    return path


@pytest.fixture(autouse=True)
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Install svcmesh in lib/, and run it through a link in bin/, as the packages do."""
    program = install(tmp_path / "lib/svcmesh")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/svcmesh").symlink_to(program)
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "bin/svcmesh")])
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{tmp_path}/other")
    return program


def test_creating_and_removing_the_link_can_be_repeated(
    run: Run, program: Path, tmp_path: Path
) -> None:
    assert [run("consul-link").status for _ in range(2)] == [0, 0]
    assert (tmp_path / "bin/consul").readlink() == program
    assert [run("consul-link", "-remove").status for _ in range(2)] == [0, 0]
    assert not (tmp_path / "bin/consul").is_symlink()


@pytest.mark.parametrize("flags", [(), ("-remove",), ("-dir=bin",)])
@pytest.mark.parametrize("is_link", [False, True])
def test_real_consul_is_left_unchanged(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...], is_link: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    consul = install(tmp_path / ("opt/consul" if is_link else "bin/consul"))
    if is_link:
        (tmp_path / "bin/consul").symlink_to(consul)
    result = run("consul-link", *flags)
    assert result.status == 1
    assert "is not a link to svcmesh" in result.err
    assert (tmp_path / "bin/consul").read_text() == "consul"


def test_consul_elsewhere_on_the_path_requires_a_directory(
    run: Run, program: Path, tmp_path: Path
) -> None:
    consul = install(tmp_path / "other/consul")
    assert f"Consul is installed as {consul}" in run("consul-link").err
    assert not (tmp_path / "bin/consul").exists()
    assert run("consul-link", f"-dir={tmp_path}").status == 0
    assert (tmp_path / "consul").readlink() == program


def test_missing_directory_is_reported(run: Run, tmp_path: Path) -> None:
    result = run("consul-link", f"-dir={tmp_path}/none")
    assert result.status == 1
    assert result.err == f"Error creating {tmp_path}/none/consul: no such file or directory\n"
