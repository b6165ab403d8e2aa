"""Every example of `examples/start.py` starts, and the commands that it suggests work."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.processes import require_program, wait_until
from tests.interop.sandbox import FOLDER, sandboxed
from tests.interop.transcript import Terminal

pytestmark = pytest.mark.interop

EXAMPLES = Path(__file__).parents[2] / "examples"
KEEPS_RUNNING = re.compile(r"^(python|envoy|haproxy) | -haproxy=")
LEADER = '"127.0.0.2:8300"'


def follow(name, *patterns):
    """Start an example, and run each of its commands until the output matches its pattern.

    The commands use a copy of the examples, whose files are in the sandbox instead of /tmp.
    """
    require_program("curl")
    require_program("dig")
    with closing(Terminal(FOLDER)) as terminal:
        terminal.run(f"cp -r {EXAMPLES} . && sed -i 's|/tmp/|{FOLDER}/|g' examples/templates/*")
        text = run(terminal, f"python examples/start.py {name}", "Ctrl-C", FOLDER / "start.log")
        commands = re.findall(r"^  (?!docker compose)(\S.*?)(?: +# .*)?$", text, re.MULTILINE)
        for number, (command, pattern) in enumerate(zip(commands, patterns, strict=True)):
            run(terminal, command, pattern, FOLDER / f"{number}.log")
        for log in FOLDER.rglob("*.log"):
            assert "Traceback" not in log.read_text()


def run(terminal, command, pattern, log):
    if keeps_running := KEEPS_RUNNING.search(command):
        log.touch()
        terminal.run(f"{command} &> {log} &")

    def matches():
        if not keeps_running:
            terminal.run(f"{command} &> {log}")
        return re.search(pattern, log.read_text(), re.DOTALL)

    wait_until(matches, what=f"`{command}` prints {pattern}", every_s=0.5)
    return log.read_text()


def test_unknown_name_lists_the_examples_and_each_has_a_test():
    command = [sys.executable, EXAMPLES / "start.py", "libraries"]
    done = subprocess.run(command, capture_output=True, text=True)
    names = done.stderr.strip().partition("choose one of ")[2].split(", ")
    tests = {name for name in globals() if name.endswith("_example")}
    assert (done.returncode, {f"test_{name.replace('-', '_')}_example" for name in names}) == (
        2,
        tests,
    )


@sandboxed
def test_local_cluster_example():
    look_up = r"\A(127.0.0.[23]\n){2}\Z", "18080 n2", "web-2 says hello", "(alive.*){3}"
    fail = "web-2 is broken", r"\A127.0.0.2\n\Z", "web-2.*critical", "web-2 is healthy"
    follow("local-cluster", *look_up, *fail, r"\A\Z", "n2 has failed", "n2: has no running agent")


@sandboxed
def test_multi_dc_example():
    dc1, dc2 = r"\A(127.0.1.\d\n)+\Z", r"\A(127.0.2.\d\n)+\Z"
    look_up = "(alive.*){6}", "login.*reports", dc1, dc2, '"Service": "reports"', "b1.*b2.*b3"
    fail_over = '"ID"', dc1, "Deregistered", "Deregistered", dc2
    follow("multi-dc", *look_up, *fail_over, r"\A\Z", dc2)


@sandboxed
def test_grpc_example():
    require_program("envoy")
    follow("grpc", "is listening", "hello from port", "main dispatch loop", "Registered", LEADER)


@sandboxed
def test_eureka_example():
    follow(
        "eureka", "is registered", "NOERROR", '"Service": "shop"', "Registered", "WEB.*127.0.0.2"
    )


@sandboxed
def test_templates_example():
    require_program("haproxy")
    follow("templates", "", "", "", "Registered", LEADER)


@sandboxed
def test_containers_example():
    assert not Path("/var/run/docker.sock").exists(), "the sandbox must hide the host's engine"
    follow("containers", "NXDOMAIN", r"\[\]")
