"""`make partition` prints what the README shows, reports wrong answers, and leaves nothing."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from examples import partition
from tests.interop.processes import require_program, wait_until
from tests.interop.transcript import matches, steps

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, ROOT / "examples/partition.py"]


@pytest.fixture
def namespaces():
    require_program("dig")
    require_program("ip")
    if subprocess.run(["unshare", "--map-root-user", "--net", "true"]).returncode:
        pytest.skip("cannot create a network namespace")


def test_demo_prints_the_excerpt_of_the_readme(namespaces):
    done = subprocess.run(COMMAND, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    (excerpt,) = steps(ROOT / "README.md", "Survive a partition")
    assert matches(re.sub(r"[\d.]+ s\b", "... s", excerpt.output), done.stdout), done.stdout


def test_ctrl_c_ends_all_agents_and_leaves_no_file(namespaces):
    with subprocess.Popen(
        ["env", "--default-signal=INT", *COMMAND],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        process_group=0,
    ) as demo:
        demo.stdout.readline()
        children = psutil.Process(demo.pid).children(recursive=True)
        agents = [child for child in children if is_agent(child)]
        os.killpg(demo.pid, signal.SIGINT)
        _, errors = demo.communicate()
    assert (demo.returncode, errors, len(agents)) == (130, b"", 5)
    wait_until(lambda: not any(map(is_agent, agents)), what="the agents have ended")
    assert not (partition.SCRATCH / "s1.log").exists()


def is_agent(process):
    """Return whether `process` runs and leads a session, which only the demo's agents do."""
    try:
        return os.getsid(process.pid) == process.pid
    except ProcessLookupError:
        return False


def test_wrong_answer_on_one_host_is_an_error(monkeypatch, tmp_path):
    (tmp_path / "b2.log").touch()
    monkeypatch.setattr(partition, "SCRATCH", tmp_path)
    monkeypatch.setattr(partition, "STEP_S_MAX", 0)
    monkeypatch.setattr(
        partition, "dig", lambda host, _: "SERVFAIL" if host == "b2" else "NXDOMAIN"
    )
    with pytest.raises(SystemExit, match="b2 answers SERVFAIL for db, instead of NXDOMAIN"):
        partition.expect("A step.", left={"db": ()}, right={"db": ()})
