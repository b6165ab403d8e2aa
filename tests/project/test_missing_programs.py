"""The plugin that keeps CI from skipping tests whose programs are missing."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.missing_programs import VARIABLE

ROOT = Path(__file__).parents[2]
TESTS = """
import pytest
from tests.interop.processes import require_program
from tests.support.kernel_features import needs

@needs("a feature", lambda: False)
def test_kernel_feature():
    pass

def test_program():
    require_program("no-such-program")

def test_machine():
    pytest.skip("this host has no IPv6")
"""
MODULE = "import pytest; pytest.importorskip('no_such_module', reason='it is not installed')"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "summary"), [("", "4 skipped in"), ("1", "1 failed, 1 skipped, 2 errors in")]
)
def test_missing_programs_fail_only_if_required(tmp_path: Path, value: str, summary: str) -> None:
    (tmp_path / "test_functions.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text(MODULE)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-ptests.conftest",
            "--continue-on-collection-errors",
        ],
        cwd=tmp_path,
        env=os.environ | {VARIABLE: value, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
    )
    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout + done.stderr
