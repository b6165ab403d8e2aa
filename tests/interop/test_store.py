"""The KV store on real servers, with the leader killed under load."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]


def test_killing_the_leader_keeps_all_guarantees_and_only_delays_writes(
    tmp_path: Path,
) -> None:
    program = f"{shlex.quote(sys.executable)} -m svcmesh_cli"
    done = subprocess.run(
        [
            *(sys.executable, "-m", "tests.faults.raft_chaos", "--bin", program),
            *("--seconds", "15"),
            *("--faults", "kill", "--faults-max", "1", "--leader-share", "1"),
            *("--folder", str(tmp_path)),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert not any(report["broken"].values()), report["broken"]
    assert report["faults"] == {"kill leader": 1}
    assert report["acknowledged_writes"] > 100
    # On an idle machine the median is below 2 s, but some elections need a second round.
    assert report["write_gap_median_s"] < 15
