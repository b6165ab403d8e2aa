"""The commands of the README, the tutorial and the quickstart print the documented output."""

import re
import shlex
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.processes import require_program, wait_until
from tests.interop.sandbox import FOLDER, sandboxed
from tests.interop.transcript import Step, Terminal, steps

pytestmark = pytest.mark.interop

ROOT = Path(__file__).parents[2]


def wait_for_canary_share(terminal: Terminal, command: str) -> None:
    """Check the count that the comparison ignores: 100, with a standard deviation of 9.5."""

    def has_share() -> bool:
        counts = re.findall(r"(\d+) 127.0.0.3", terminal.run(command)[1])
        return any(60 < int(count) < 140 for count in counts)

    wait_until(has_share, what="the canary gets 10% of the lookups", within_s=90)


@sandboxed
def test_tutorial_commands_print_the_documented_output() -> None:
    require_program("dig")
    with closing(Terminal(FOLDER)) as terminal:
        for step in steps(ROOT / "docs/start/tutorial.md"):
            terminal.follow(step)
            if "uniq -c" in step.command:
                wait_for_canary_share(terminal, step.command)


@sandboxed
def test_quickstart_commands_print_the_documented_output() -> None:
    require_program("dig")
    with closing(Terminal(FOLDER)) as terminal:
        terminal.run("svcmesh agent -dev -node=n1 &> n1.log &")
        terminal.follow(Step("svcmesh members", "..."))
        for step in steps(ROOT / "docs/start/quickstart.md"):
            terminal.follow(step)


@sandboxed
def test_readme_commands_join_two_datacenters_by_hand() -> None:
    require_program("dig")
    with closing(Terminal(FOLDER)) as terminal:
        for step in steps(ROOT / "README.md", "Build a cluster by hand"):
            terminal.follow(step)


@sandboxed
def test_cluster_without_servers_resolves_a_service_of_another_agent() -> None:
    require_program("dig")
    with closing(Terminal(FOLDER)) as terminal:
        for step in steps(ROOT / "docs/discovery/membership.md", "A cluster without servers"):
            terminal.follow(step)


@sandboxed
def test_broken_service_of_the_local_cluster_leaves_dns_until_it_is_repaired() -> None:
    require_program("dig")
    require_program("curl")
    start = shlex.join([sys.executable, str(ROOT / "examples/start.py"), "local-cluster"])
    dig = "dig @127.0.0.4 -p 8600 web.service.consul +short"
    with closing(Terminal(FOLDER)) as terminal:
        terminal.run(f"{start} &> start.log &")
        wait_until(lambda: "Ctrl-C" in (FOLDER / "start.log").read_text(), what="the cluster is up")
        (FOLDER / ".venv").symlink_to(sys.prefix)
        for step in (
            *steps(ROOT / "README.md", "svcmesh"),
            *steps(ROOT / "README.md", "Try it"),
            Step("curl -s -X POST 127.0.0.3:18080/repair", "web-2 is healthy"),
            Step(dig, "127.0.0.2\n127.0.0.3"),
            Step("kill $!; wait", ""),
        ):
            terminal.follow(step)
        assert terminal.run("curl -s 127.0.0.3:18080")[0] != 0, "the service was left running"


@sandboxed
def test_local_cluster_names_a_leftover_run_and_ends_with_its_terminal() -> None:
    require_program("curl")
    command = [sys.executable, str(ROOT / "examples/start.py"), "local-cluster"]
    start = shlex.join(["env", "--default-signal=HUP", *command])
    with closing(Terminal(FOLDER)) as terminal:
        terminal.run(f"{start} &> start.log &")
        wait_until(lambda: "Ctrl-C" in (FOLDER / "start.log").read_text(), what="the cluster is up")
        status, output = terminal.run(start)
        assert status == 1
        assert re.search(r"stop them with: kill( \d+){6}", output), output

        terminal.run("kill -HUP $!; kill $!; wait")
        assert "Traceback" not in (FOLDER / "start.log").read_text()
        for address in ("127.0.0.3:18080", "127.0.0.3:8500"):
            assert terminal.run(f"curl -s {address}")[0] != 0, f"{address} was left running"
