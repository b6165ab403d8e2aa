"""Runs pip and other programs that may download packages."""

import subprocess
import sys
from pathlib import Path

from tests.support.environment import download_environment

ROOT = Path(__file__).parents[2]
PIP = (sys.executable, "-m", "pip")


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=download_environment(), capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
