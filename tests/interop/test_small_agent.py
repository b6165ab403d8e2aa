"""`examples/small_agent.py`, started with the commands in the tour of the core."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.processes import Child, killed_on_exit, require_program, wait_until

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]


def expect_nodes(address, service, nodes):
    dig = [require_program("dig"), f"@{address}", "-p8600", "+short"]

    def lookup():
        command = [*dig, f"{service}.service.consul", "SRV"]
        return sorted(subprocess.run(command, capture_output=True, text=True).stdout.splitlines())

    expected = [f"1 1 80 {node}.node.dc1.consul." for node in nodes]
    wait_until(lambda: lookup() == expected, what=lambda: f"{expected}, but got {lookup()}")


def test_small_agents_resolve_each_other_and_drop_a_killed_peer(tmp_path):
    page = (ROOT / "docs/internals/architecture.md").read_text()
    a, b, c = (
        Child([sys.executable, *line.split()], tmp_path / f"{name}.log", cwd=ROOT)
        for line, name in re.findall(r"python (examples/small_agent.py (\w+) .*) &", page)
    )
    with killed_on_exit(a, b, c):
        for address in ("127.0.0.11", "127.0.0.12", "127.0.0.13"):
            expect_nodes(address, "db", ["a"])
            expect_nodes(address, "web", ["b", "c"])
        c.kill()
        for address in ("127.0.0.11", "127.0.0.12"):
            expect_nodes(address, "web", ["b"])
        c.begin()
        expect_nodes("127.0.0.11", "web", ["b", "c"])
    assert "Traceback" not in a.output() + b.output() + c.output()
