"""The demos on an imitation of macOS, and the wheels that a Mac needs: `make test-macos`."""

import contextlib
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.interop.processes import Child, fetch, require_program, wait_until
from tests.support.environment import download_environment

pytestmark = pytest.mark.platforms

ROOT = Path(__file__).parents[2]
START = [sys.executable, str(ROOT / "examples/start.py")]


@pytest.fixture
def mac(network, monkeypatch):
    """Leave only the address 127.0.0.1, and make new Python processes behave as on macOS."""
    require_program("curl")
    require_program("dig")
    for change in ("del 127.0.0.1/8", "add 127.0.0.1/32"):
        subprocess.run([require_program("ip"), "address", *change.split(), "dev", "lo"], check=True)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("like_macos")))
    assert shell(f"{sys.executable} -c 'import sys; print(sys.platform)'") == "darwin\n"


def shell(command):
    done = subprocess.run(command, shell=True, capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


@contextlib.contextmanager
def demo(name, folder):
    """Run a demo, and yield the commands that it prints."""
    child = Child([*START, name], folder / "demo.log")
    try:
        wait_until(
            lambda: "Ctrl-C" in child.output() or child.process.poll() is not None,
            what=child.output,
        )
        text = child.output()
        assert set(re.findall(r"127(?:\.\d+){3}", text)) == {"127.0.0.1"}, text
        assert b"<html" in fetch(re.search(r"http://\S+/ui/", text)[0])
        yield re.findall(r"^  (\S.*)", text, re.MULTILINE)
        for log in Path(re.search(r"Logs and data: (.*)", text)[1]).glob("*.log"):
            assert "Traceback" not in log.read_text()
    finally:
        child.terminate()


def follow(commands, patterns):
    """Repeat each command in turn until its output matches its pattern."""
    for command, pattern in zip(commands, patterns, strict=True):
        wait_until(
            lambda: re.search(pattern, shell(command), re.DOTALL),  # noqa: B023 -- used at once
            what=lambda: f"{command} prints {pattern}, not {shell(command)}",  # noqa: B023
            every_s=0.5,
        )


def test_commands_that_the_cluster_demo_prints_work(mac, tmp_path):
    with demo("local-cluster", tmp_path) as commands:
        assert "127.0.0.1:8510 is in use" in shell(" ".join([*START, "local-cluster"]))
        follow(
            commands,
            [
                r"(?=.*18080 n1)(?=.*18090 n2)",
                r"\A1 1 18090 n2\S+\n\Z",
                "web-2 says hello",
                r"(alive.*){3}",
                "web-2 is broken",
                r"\A1 1 18080 n1\S+\n\Z",
                "web-2.*critical",
                "web-2 is healthy",
                r"\A\Z",
                "failed",
                "n2",
            ],
        )


def test_commands_that_the_datacenters_demo_prints_work(mac, tmp_path):
    with demo("multi-dc", tmp_path) as commands:
        follow(
            commands,
            [
                r"(alive.*){6}",
                "login.*reports",
                r"(a\d.node.dc1.*){2}",
                r"(b\d.node.dc2.*){2}",
                '"Service": "reports"',
                "b1.*b2.*b3",
                '"ID"',
                r"a\d.node.dc1",
                "Deregistered",
                "Deregistered",
                r"b\d.node.dc2",
                r"\A\Z",
                "b3.node.dc2",
            ],
        )


@pytest.mark.parametrize("platform", ["macosx_14_0_arm64", "macosx_14_0_x86_64", "win_amd64"])
def test_every_dependency_has_a_release_with_a_wheel(platform, tmp_path):
    """With `--prefer-binary`, pip chooses those releases, and so needs no compiler."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    command = [sys.executable, "-m", "pip", "install", "--dry-run", f"--target={tmp_path}"]
    command += ["--only-binary=:all:", f"--platform={platform}"]
    command += project["dependencies"] + project["optional-dependencies"]["template"]
    done = subprocess.run(command, env=download_environment(), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
