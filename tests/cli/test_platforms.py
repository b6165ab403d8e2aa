"""The agent, the CLI and the client, with the parts that macOS and Windows lack removed."""

import json
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from svcmesh_cli.groups import UNIX_MODULES

from tests.cli.conftest import Run

MAIN = "from svcmesh_cli.main import main; sys.exit(main())"

MACOS = Path(__file__).parents[1] / "platforms/like_macos/sitecustomize.py"
LIKE_MACOS = f"import sys; exec({MACOS.read_text()!r}, {{}})\n"

LIKE_WINDOWS = """
import asyncio, os, signal, socket, shutil, ssl, sys, tarfile, tempfile, time, uuid
import aiohttp, click, psutil  # They have their own code for each platform.

sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "syslog", "termios"]))
del signal.SIGHUP, signal.SIGKILL, os.fork, os.killpg, socket.AF_UNIX, time.CLOCK_MONOTONIC
sys.platform = "win32"
"""


def python(script: str, *args: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", script, *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.slow
def test_dev_agent_runs_without_linux_calls_and_proc(run: Run, tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/http"
    flags = ["-dev", "-serf-lan-port=0", "-server-port=0", "-serf-wan-port=-1", "-dns-port=-1"]
    hcl = f'-hcl=addresses {{ http = "{address}" }} ports {{ grpc = -1 }}'
    command = [sys.executable, "-c", LIKE_MACOS + MAIN, "agent", *flags, hcl]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as agent:
        assert agent.stdout is not None
        try:
            log = ""
            while "agent running!" not in log:
                line = agent.stdout.readline()
                assert line, log
                log += line
            at = f"-http-addr={address}"
            assert python(LIKE_MACOS + MAIN, "kv", "put", at, "a", "b").stderr == ""
            assert run("services", "register", at, "-name=web").status == 0
            assert json.loads(run("doctor", at, "-format=json").out)["Problems"] == []
        finally:
            agent.send_signal(signal.SIGTERM)
        log += agent.stdout.read()
    assert "Traceback" not in log
    assert agent.returncode == 0


def test_client_imports_without_unix_modules() -> None:
    assert python(f"{LIKE_WINDOWS}from svcmesh.client import *").stderr == ""


def test_only_platform_modules_import_what_windows_lacks() -> None:
    """Many modules are imported on first use, so starting an agent would not reveal this."""
    unix_import = re.compile(rf"^ *(import|from) ({'|'.join(UNIX_MODULES)})\b", re.MULTILINE)
    root = Path(__file__).parents[2]
    found = {
        path.relative_to(root).as_posix()
        for package in ("dnsserver", "gossip", "svcmesh")
        for path in (root / package).rglob("*.py")
        if unix_import.search(path.read_text())
    }
    assert found == {
        "dnsserver/driver/system.py",
        "gossip/driver/sockets.py",
        "svcmesh/client/sharing.py",
        "svcmesh/lib/system.py",
    }


@pytest.mark.slow
def test_agent_and_commands_import_without_unix_modules() -> None:
    script = """
import svcmesh.agent.process, svcmesh.store.forwarding.archive, svcmesh_cli.bundle.copies
from svcmesh_cli.groups import UNIX_COMMANDS, LazyGroup
from svcmesh_cli.root import ROOT

def import_all(group, prefix):
    for name in group.entries:
        if prefix + name not in UNIX_COMMANDS:
            if isinstance(command := group.get_command(None, name), LazyGroup):
                import_all(command, f"{prefix}{name} ")

import_all(ROOT, "")
"""
    assert python(LIKE_WINDOWS + script).stderr == ""


@pytest.mark.slow
@pytest.mark.parametrize("command", ["agent -server", "watch true", "snapshot agent"])
def test_command_that_needs_unix_prints_a_one_line_error(command: str) -> None:
    result = python(LIKE_WINDOWS + MAIN, *command.split())
    (line,) = result.stderr.splitlines()
    assert (result.returncode, "does not run on Windows" in line) == (1, True)
