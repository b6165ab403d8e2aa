"""`make test` runs every test once, and no failure gets lost on its way to the exit status."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PASSING = """
import pytest

@pytest.fixture(scope="module")
def log():
    with open("log", "a") as file:
        yield file

@pytest.mark.parametrize("number", range(3))
def test_passes(log, number):
    print(__name__, number, file=log)

@pytest.mark.skip
def test_deselected(): ...
"""


def run_tests(directory: Path, source: str, *options) -> subprocess.CompletedProcess[str]:
    """Run seven files of three passing tests each, and one file that contains `source`."""
    for number in range(7):
        (directory / f"test_{number}.py").write_text(PASSING)
    (directory / "test_3_special.py").write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "tests.support.parallel", "-m", "not skip", *options],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "status", "output"),
    [
        ("", 0, "= 21 passed in"),
        ("def test_fails(): assert 1 + 1 == 3", 1, r"\(1 \+ 1\) == 3.*= 1 failed, 21 passed in"),
        ("def test_lacks(fixture): ...", 1, "= 21 passed, 1 error in"),
        ("import missing", 1, "No module named 'missing'.*= 21 passed, 1 error in"),
        ("import pytest; pytest.importorskip('missing')", 0, "= 21 passed, 1 skipped in"),
    ],
)
def test_each_test_runs_once_and_is_reported(tmp_path, source, status, output):
    done = run_tests(tmp_path, source)
    assert (done.returncode, done.stderr) == (status, ""), done.stdout
    assert re.search(output, done.stdout, re.DOTALL), done.stdout
    lines = (tmp_path / "log").read_text().splitlines()
    assert len(lines) == len(set(lines)) == 21


@pytest.mark.slow
@pytest.mark.parametrize("call", ["os._exit(0)", "pytest.exit('stop')", "pytest.exit('stop', 1)"])
def test_worker_that_stops_early_fails_the_run(tmp_path, call):
    done = run_tests(tmp_path, f"import os, pytest\ndef test_stops(): {call}")
    assert done.returncode == 1
    assert "a worker stopped during test_3_special.py" in done.stdout


@pytest.mark.slow
def test_hung_test_ends_the_run_and_is_named_like_an_earlier_failure(tmp_path):
    (tmp_path / "conftest.py").write_text("from tests.conftest import *")
    source = """
import time, tests.support.failures
def test_fails():
    tests.support.failures.QUICK_LIMIT_S = 3
    assert False
def test_hangs(): time.sleep(600)
"""
    done = run_tests(tmp_path, source)
    assert done.returncode == 1
    assert "\nFailed: test_3_special.py::test_fails\n" in done.stdout
    assert "Not finished after 3 s: test_3_special.py::test_hangs" in done.stderr


@pytest.mark.slow
def test_error_in_the_final_cleanup_of_a_worker_fails_the_run(tmp_path):
    source = "def test_fails_late(pytestconfig): pytestconfig.add_cleanup(lambda: 1 / 0)"
    done = run_tests(tmp_path, source)
    assert done.returncode == 1
    assert "ZeroDivisionError" in done.stderr


@pytest.mark.slow
def test_resource_that_the_last_test_of_a_file_leaks_fails_the_run(tmp_path):
    (tmp_path / "conftest.py").write_text("from tests.conftest import *")
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error")
    source = "def test_leaks(): cycle = [open(__file__)]; cycle.append(cycle)"
    done = run_tests(tmp_path, source)
    assert done.returncode == 1
    assert "unclosed file" in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("category", "options", "status"),
    [
        ("DeprecationWarning", (), 0),
        ("DeprecationWarning", ("-o", "filterwarnings=error"), 1),
        ("RuntimeWarning", (), 1),
    ],
)
def test_only_deprecations_are_reported_without_failing(tmp_path, category, options, status):
    (tmp_path / "pyproject.toml").write_text((ROOT / "pyproject.toml").read_text())
    source = f"import warnings\ndef test_warns(): warnings.warn('old'.upper(), {category})"
    done = run_tests(tmp_path, source, ".", *options)
    assert done.returncode == status, done.stdout
    assert re.search(f"{category}.*OLD", done.stdout)


@pytest.mark.parametrize(
    ("parts", "status", "verdicts"),
    [
        ("good& fine", 0, ["passed", "passed"]),
        ("bad& good", 1, ["FAILED", "passed"]),
        ("good& bad fine", 1, ["passed", "FAILED", "passed"]),
    ],
)
def test_failure_of_any_make_target_is_reported(tmp_path, parts, status, verdicts):
    (tmp_path / "Makefile").write_text("good fine bad:\n\t@echo made $@; test $@ != bad\n")
    command = [ROOT / ".ci/parts", *parts.split()]
    environment = {"PATH": os.environ["PATH"]}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    output, summary = done.stdout.split("=== Summary\n")
    assert done.returncode == status
    assert [line.split()[0] for line in summary.splitlines()] == verdicts
    assert output.count("made ") == len(verdicts)
