"""Without the test dependencies, pytest names the command that installs them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


# conftest.py imports the first package, and only test modules import the second.
@pytest.mark.parametrize("package", ["hypothesis", "dnslib"])
def test_pytest_names_the_command_that_installs_a_missing_package(package):
    program = f"import sys, pytest; sys.modules[{package!r}] = None; sys.exit(pytest.main())"
    done = subprocess.run(
        [sys.executable, "-c", program, "-p", "no:cacheprovider", "tests/cli/test_resolve.py"],
        cwd=Path(__file__).parents[2],
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert done.returncode != 0
    assert "pip install -e '.[dev]'" in done.stdout + done.stderr
