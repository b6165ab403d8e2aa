"""Packaging inputs: pinned dependencies, the systemd sandbox and man pages."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.interop.processes import require_program

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
UNITS = sorted((ROOT / "packaging/debian").glob("*.service"))


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_every_dependency_is_pinned() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    pinned = re.findall(r"^([\w-]+)==", (ROOT / "packaging/requirements.txt").read_text(), re.M)
    wanted = {re.split(r"[>\[]", one)[0] for one in project["dependencies"]}
    known = {name.lower().replace("_", "-") for name in pinned}
    assert {name.lower() for name in wanted} <= known


@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_units_are_valid_and_sandboxed(tmp_path: Path, unit: Path) -> None:
    analyze = require_program("systemd-analyze")
    security = run(analyze, "security", "--offline=yes", "--threshold=30", unit)
    assert "Overall exposure level" in security
    installed = tmp_path / unit.name
    installed.write_text(unit.read_text().replace("/usr/bin/svcmesh", sys.executable))
    assert run(analyze, "verify", "--man=no", installed) == ""


def test_every_command_has_a_man_page(tmp_path: Path) -> None:
    run(sys.executable, "packaging/manpages.py", tmp_path)
    page = (tmp_path / "svcmesh-snapshot.1").read_text()
    assert ".SH SVCMESH SNAPSHOT AGENT" in page
    assert r"\fB\-retain\fR=\fIint\fR" in page
    overview = (tmp_path / "svcmesh.1").read_text()
    assert "svcmesh\\-snapshot" in overview
    assert "/usr/share/doc/svcmesh/CHANGELOG.md" in overview
