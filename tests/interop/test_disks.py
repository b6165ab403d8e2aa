"""Agents with a full, read-only or inaccessible data directory, and agents that are killed."""

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
import urllib.error
from http.client import HTTPException
from pathlib import Path
from random import Random

import pytest

from tests.interop.processes import PATIENCE_S, Svcmesh, require_program, running, wait_until
from tests.interop.small_disk import small_disk

pytestmark = pytest.mark.interop

KILL_ROUNDS = 8


def fill(path: Path) -> Path:
    """Fill the file system with one file, and return its path."""
    filler = path / "filler"
    with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(b"x" * 4096)
    return filler


def start_and_wait(address: str, data_dir: Path, *, as_user: str = "") -> tuple[int, str]:
    """Run an agent that should fail to start, and return its exit status and stderr."""
    command = [
        *(["setpriv", f"--reuid={as_user}", "--clear-groups"] if as_user else []),
        *(sys.executable, "-m", "svcmesh_cli", "agent", "-node", "n1", "-bind", address),
        *("-client", address, "-data-dir", str(data_dir)),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    return done.returncode, done.stderr.strip()


def failed_registration(agent: Svcmesh, name: str) -> tuple[int, str]:
    with pytest.raises(urllib.error.HTTPError) as caught:
        # Larger than the free space in the journal's last page.
        agent.register(Name=name, Meta={f"k{number}": "x" * 500 for number in range(20)})
    return caught.value.code, caught.value.read().decode()


def services(agent: Svcmesh) -> set[str]:
    return set(agent.http("/v1/agent/services"))


def test_agent_keeps_running_with_a_full_disk_and_recovers(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk") as disk:
        data_dir = ("-data-dir", str(disk / "n1"))
        agent = Svcmesh("n1", "127.0.0.31", tmp_path, *data_dir)
        with running(agent):
            agent.register(Name="before")
            filler = fill(disk)
            status, text = failed_registration(agent, "refused")
            assert status == 500
            assert f"{disk / 'n1'}: No space left on device" in text
            assert services(agent) == {"before"}, "the failed registration was applied"
            time.sleep(2)
            assert agent.http("/v1/agent/self"), "the agent stopped serving"
            filler.unlink()
            wait_until(lambda: agent.register(Name="after") is None, what="recovered")
            agent.kill()
            again = Svcmesh("n1", "127.0.0.31", tmp_path, *data_dir)
            with running(again):
                assert services(again) == {"before", "after"}


def test_error_identifies_a_read_only_data_dir(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk") as disk:
        subprocess.run(["mount", "-o", "remount,ro", str(disk)], check=True)
        status, text = start_and_wait("127.0.0.31", disk / "n1")
        assert (status, text) == (
            1, f"==> Error starting agent: data_dir {disk / 'n1'}: Read-only file system",
        )  # fmt: skip


def test_error_identifies_a_data_dir_without_write_permission(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root to switch users")
    nobody = [require_program("setpriv"), "--reuid=65534", "--clear-groups"]
    if subprocess.run(
        [*nobody, sys.executable, "-c", "import svcmesh_cli"], capture_output=True
    ).returncode:
        pytest.skip("user nobody cannot read this checkout")
    folder = Path("/tmp") / f"svcmesh-of-root-{os.getpid()}"
    folder.mkdir(mode=0o755)
    try:
        status, text = start_and_wait("127.0.0.31", folder / "n1", as_user="65534")
    finally:
        folder.rmdir()
    assert status == 1
    assert f"data_dir {folder / 'n1'}: Permission denied" in text


def test_error_identifies_the_process_that_locks_the_data_dir(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.0.31", tmp_path)
    with running(agent):
        status, text = start_and_wait("127.0.0.32", tmp_path / "n1")
        assert status == 1
        assert f"in use by another agent (process {agent.process.pid})" in text


def test_acknowledged_changes_survive_kills_at_random_times(tmp_path: Path) -> None:
    rng = Random(1)
    acknowledged: dict[str, int] = {}
    doubtful: set[str] = set()
    identities = set()
    for number in range(KILL_ROUNDS):
        agent = Svcmesh("n1", "127.0.0.31", tmp_path)
        with running(agent):
            about = agent.http("/v1/agent/self")
            identities.add(about["Config"]["NodeID"])
            found = {
                name: entry["Port"] for name, entry in agent.http("/v1/agent/services").items()
            }
            for name in found.keys() ^ acknowledged.keys():
                assert name in doubtful, (number, name)
            for name in found.keys() & acknowledged.keys():
                assert found[name] == acknowledged[name] or name in doubtful, (number, name)
            acknowledged, doubtful = found, set()
            end = time.monotonic() + rng.uniform(0.05, 0.6)
            while time.monotonic() < end:
                name, port = f"s{rng.randrange(20)}", rng.randrange(1, 1000)
                doubtful = {name}
                if rng.random() < 0.3 and name in acknowledged:
                    agent.http(f"/v1/agent/service/deregister/{name}", method="PUT")
                    del acknowledged[name]
                else:
                    agent.register(Name=name, Port=port)
                    acknowledged[name] = port
                doubtful = set()
            _kill_while_registering(agent, rng, acknowledged, doubtful)
    assert len(identities) == 1
    assert not list((tmp_path / "n1").rglob("*.corrupt"))


def _kill_while_registering(
    agent: Svcmesh, rng: Random, acknowledged: dict[str, int], doubtful: set[str]
) -> None:
    """Register services until a timer thread kills the agent, probably during a request."""
    timer = threading.Timer(rng.uniform(0, 0.03), agent.process.kill)
    timer.start()
    with contextlib.suppress(OSError, HTTPException, json.JSONDecodeError):
        while True:
            name, port = f"s{rng.randrange(20)}", rng.randrange(1, 1000)
            doubtful.clear()
            doubtful.add(name)
            agent.register(Name=name, Port=port)
            acknowledged[name] = port
    timer.join()
    agent.process.wait()
