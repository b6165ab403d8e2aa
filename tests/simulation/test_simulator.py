"""Tests of the simulator itself: it repeats exactly, and its model notices broken agents."""

import os
import re
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.manual import PAGES
from tests.project.page_anchors import anchors
from tests.simulation.model.runner import run_schedule
from tests.simulation.model.schedules import random_schedule, shrink

ROOT = Path(__file__).parents[2]


def replay(*arguments):
    """Return the packet digest of a run in a new interpreter."""
    command = [sys.executable, "-m", "tests.simulation", "replay", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    return re.search(r"trace=(\w+)", done.stdout)[1]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the simulated kernel needs Linux")
def test_one_seed_gives_the_same_trace_twice_and_another_seed_does_not():
    schedule = "cluster s1 s2 s3 c1 t1 init; write all c1 a 1; lose 10; kill s1; wait 8; check"
    assert replay("1", schedule) == replay("1", schedule) != replay("2", schedule)


def test_random_schedule_depends_only_on_its_seed():
    assert random_schedule(1) == random_schedule(1) != random_schedule(2)


def test_abandoned_writes_are_compared_only_after_the_cluster_has_converged():
    for seed in range(70):
        assert "; check; restart_after_abandoned_writes; " in random_schedule(seed)


def test_shrinking_keeps_only_the_steps_that_the_failure_needs():
    schedule = "cluster s1 c1; wait 1; kill s1; wait 2; pause c1; heal; check; wait 3"
    shortest = shrink(schedule, lambda steps: "kill s1" in steps and "check" in steps)
    assert shortest == "cluster s1 c1; kill s1; check"


def test_agents_open_no_real_socket_and_start_no_real_thread(cluster):
    events = set()
    sys.addaudithook(lambda event, arguments: events.add(event))

    cluster.start("s1 c1")

    assert "open" in events
    assert not [event for event in events if event.startswith(("socket.__new__", "_thread.start"))]


def test_agents_learn_nothing_about_the_real_machine(cluster):
    paths = set()

    def note_path(event, arguments):
        if event in ("open", "os.listdir", "os.scandir"):
            paths.add(str(arguments[0]))

    sys.addaudithook(note_path)
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, 512))  # Each simulation has its own process.

    cluster.start("s1 c1")

    agent = cluster["c1"]
    assert agent.get("agent/host")["Memory"] is None
    assert agent.get("agent/self")["Stats"]["runtime"]["cpu_count"] == "2"
    assert agent.get("agent/metrics")["Gauges"]
    assert not agent.doctor()
    assert not [path for path in paths if path.startswith(("/etc", "/proc", "/sys"))]


def test_model_notices_a_write_that_was_acknowledged_but_not_saved(cluster, monkeypatch):
    def write(fd, data, real=os.write):
        return len(data) if b"service-a" in bytes(data) else real(fd, data)

    monkeypatch.setattr(os, "write", write)
    violations = run_schedule(cluster, "cluster s1; write service s1 a 1; kill s1; check")
    assert list(violations) == ["durable-service"]


def test_sections_of_the_manual_that_the_model_cites_exist():
    sources = "".join(path.read_text() for path in (ROOT / "tests/simulation/model").glob("*.py"))
    cited = set(re.findall(r"([\w-]+\.md)#([\w-]+)", sources))
    assert cited
    assert [(page, anchor) for page, anchor in cited if anchor not in anchors(PAGES[page])] == []
