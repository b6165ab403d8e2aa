"""`examples/small_agent.py`, started with the commands in the tour of the core."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.processes import Child, killed_on_exit, require_program, wait_until

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]
A, B, C = "127.0.0.11", "127.0.0.12", "127.0.0.13"


def expect_nodes(address, service, nodes):
    dig = [require_program("dig"), f"@{address}", "-p8600", "+short"]

    def lookup():
        command = [*dig, f"{service}.service.consul", "SRV"]
        return sorted(subprocess.run(command, capture_output=True, text=True).stdout.splitlines())

    expected = [f"1 1 80 {node}.node.dc1.consul." for node in nodes]
    wait_until(lambda: lookup() == expected, what=lambda: f"{expected}, but got {lookup()}")


@pytest.fixture
def agents(tmp_path):
    """The three agents of the tour, once they resolve each other's services."""
    page = (ROOT / "docs/internals/architecture.md").read_text()
    # A shell makes background jobs ignore SIGINT, which their children would inherit.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    children = [
        Child([sys.executable, *line.split()], tmp_path / f"{name}.log", cwd=ROOT)
        for line, name in re.findall(r"python (examples/small_agent.py (\w+) .*) &", page)
    ]
    try:
        with killed_on_exit(*children):
            for address in (A, B, C):
                expect_nodes(address, "db", ["a"])
                expect_nodes(address, "web", ["b", "c"])
            yield children
    finally:
        signal.signal(signal.SIGINT, handler)
    assert not any("Traceback" in child.output() for child in children)


@pytest.mark.parametrize("end", [Child.interrupt, Child.kill])
def test_stopped_agent_leaves_dns_and_returns(agents, end):
    *_, c = agents
    end(c)
    for address in (A, B):
        expect_nodes(address, "web", ["b"])
    c.begin()
    for address in (A, B, C):
        expect_nodes(address, "web", ["b", "c"])


def test_name_that_returns_with_another_service_loses_the_old_one(agents, tmp_path):
    agents[2].interrupt()
    command = [sys.executable, "examples/small_agent.py", "c", C, "cache", A]
    with killed_on_exit(Child(command, tmp_path / "cache.log", cwd=ROOT)):
        expect_nodes(A, "cache", ["c"])
        expect_nodes(A, "web", ["b"])


def test_agent_without_a_peer_to_join_stays_alone_after_ctrl_c(agents):
    a, *_ = agents
    a.interrupt()
    a.begin()
    expect_nodes(A, "db", ["a"])
    expect_nodes(A, "web", [])
    expect_nodes(B, "db", [])
