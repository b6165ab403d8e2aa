"""Extract earlier svcmesh releases from Git history, to run them alongside this one."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RELEASE_0_1_0 = "32795ef"
"""The commit of release 0.1.0, whose servers have no cluster ID or cluster version."""


def earlier_release(commit: str, folder: Path) -> Path:
    """Extract and return the source tree of `commit`. Skip the test if the clone lacks it."""
    done = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit, "cli", "dnsserver", "gossip", "svcmesh"],
        capture_output=True,
    )
    if done.returncode:
        pytest.skip(
            f"commit {commit} is not in this clone; git fetch --unshallow fetches it: "
            f"{done.stderr.decode(errors='replace').strip()}"
        )
    tree = folder / commit
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", str(tree)], input=done.stdout, check=True)
    return tree
