"""Operator tasks on a cluster of three servers, performed through a client agent."""

import os
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.interop.processes import LONG_TIMEOUTS, PATIENCE_S, Svcmesh, wait_until
from tests.interop.writers import Writers

pytestmark = pytest.mark.interop

WAIT_S = 120
"""The wait time of blocking queries, far longer than a leader election."""


class Trio:
    """The servers `s1` to `s3` and the client agent `c`, on addresses that start with `net`."""

    def __init__(self, folder: Path, net: str, *, program: str = "svcmesh_cli") -> None:
        self.folder, self._program = folder, program
        self._join = ("-retry-join", f"{net}.1", "-retry-interval=1s")
        self.servers = [self.start(f"s{n}", f"{net}.{n}") for n in (1, 2, 3)]
        self.client = Svcmesh("c", f"{net}.4", folder, *self._join)

    def start(self, name: str, address: str) -> Svcmesh:
        flags = ("-server", "-bootstrap-expect=3", *self._join)
        return Svcmesh(name, address, self.folder, *flags, program=self._program)

    def restart(self, server: Svcmesh) -> None:
        """Stop a server with SIGTERM and start it again."""
        server.terminate()
        again = self.servers[self.servers.index(server)] = self.start(server.name, server.address)
        again.wait_until_up()

    def wait_until_up(self) -> None:
        for agent in (*self.servers, self.client):
            agent.wait_until_up()
        wait_until(lambda: len(self.voters()) == 3, what="three voters")
        wait_until(lambda: len(self.client.statuses()) == 4, what="four members")

    def voters(self) -> list[str]:
        rows = [row.split() for row in self.run("operator", "raft", "list-peers")]
        return [row[0] for row in rows[1:] if row[rows[0].index("Voter")] == "true"]

    def leader(self) -> Svcmesh:
        leading: list[Svcmesh] = []

        def is_known() -> bool:
            rows = self.run("operator", "raft", "list-peers")
            names = [row.split()[0] for row in rows if " leader " in row]
            leading[:] = [server for server in self.servers if server.name in names]
            return bool(leading)

        wait_until(is_known, what="a leader")
        return leading[0]

    def run(self, *arguments: str) -> list[str]:
        """Run a command against the client agent. Return its output lines, or [] on failure."""
        environment = {**os.environ, "SVCMESH_HTTP_ADDR": f"{self.client.address}:8500"}
        done = subprocess.run(
            [sys.executable, "-m", "svcmesh_cli", *arguments],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            env=environment,
            check=False,
        )
        return done.stdout.splitlines() if done.returncode == 0 else []

    def run_with_retry(self, *arguments: str) -> list[str]:
        """Repeat an idempotent command until it succeeds, and return its output lines."""
        lines: list[str] = []

        def is_done() -> bool:
            lines[:] = self.run(*arguments)
            return bool(lines)

        wait_until(is_done, what=" ".join(arguments))
        return lines

    def is_healthy(self) -> bool:
        return self.run_with_retry("operator", "autopilot", "state")[0].split() == [
            "Healthy:",
            "true",
        ]

    def keys(self, server: Svcmesh) -> Any:
        return server.http("/v1/kv/?recurse&stale")


@contextmanager
def running_trio(trio: Trio) -> Iterator[Trio]:
    try:
        trio.wait_until_up()
        yield trio
    finally:
        for agent in (*trio.servers, trio.client):
            agent.kill()


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    with running_trio(Trio(tmp_path_factory.mktemp("trio"), "127.0.74")) as started:
        yield started


def test_snapshot_restore_resets_every_server_to_the_saved_state(trio: Trio) -> None:
    file = str(trio.folder / "s.snap")
    trio.run_with_retry("kv", "delete", "-recurse", "/")
    for number in range(20):
        trio.run_with_retry("kv", "put", f"a/{number}", f"v{number}")
    before = trio.client.http("/v1/kv/?recurse")
    assert trio.run_with_retry("snapshot", "save", file)[0].startswith(
        "Saved and verified snapshot to index"
    )
    assert any(line.split()[:2] == ["Keys", "20"] for line in trio.run("snapshot", "inspect", file))
    trio.run_with_retry("kv", "delete", "-recurse", "a/")
    trio.run_with_retry("kv", "put", "b", "new")
    assert trio.run_with_retry("snapshot", "restore", file) == ["Restored snapshot"]
    wait_until(
        lambda: all(trio.keys(server) == before for server in trio.servers),
        what="every server has what was saved",
    )


def test_leadership_is_transferred(trio: Trio) -> None:
    former = trio.leader()

    def is_handed_over() -> bool:
        # The transfer can fail if the other servers are busy.
        if trio.leader() is former:
            trio.run("operator", "raft", "transfer-leader")
        return trio.leader() is not former

    wait_until(is_handed_over, what="a new leader")
    wait_until(trio.is_healthy, what="a healthy cluster")


def test_no_write_fails_during_a_rolling_restart(tmp_path: Path) -> None:
    trio = Trio(tmp_path, "127.1.74", program=LONG_TIMEOUTS)
    with running_trio(trio), Writers(trio.client) as writers:
        # Always restart the current leader, which is the worst case.
        for _ in range(3):
            leader = trio.leader()
            trio.restart(leader)
            wait_until(
                lambda: (
                    trio.run_with_retry("operator", "autopilot", "state")[0].split()
                    == ["Healthy:", "true"]
                ),
                what="a healthy cluster",
            )
    assert writers.failures == []
    assert min(writers.confirmed.values()) > 10


def test_blocking_query_survives_a_leader_failure(trio: Trio) -> None:
    trio.run_with_retry("kv", "put", "waited", "one")
    url = f"http://{trio.client.address}:8500/v1/kv/waited"
    with urllib.request.urlopen(url, timeout=PATIENCE_S) as answer:
        index = answer.headers["X-Consul-Index"]
    found: list[object] = []

    def block() -> None:
        question = f"{url}?index={index}&wait={WAIT_S}s&raw"
        with urllib.request.urlopen(question, timeout=2 * WAIT_S) as answer:
            found.append(answer.read())

    waiting = threading.Thread(target=block)
    waiting.start()
    time.sleep(1.0)  # let the query start blocking
    leader = trio.leader()
    leader.process.send_signal(signal.SIGSTOP)
    try:
        others = [server for server in trio.servers if server is not leader]
        wait_until(
            lambda: trio.run("kv", "put", "waited", "two"),
            what=lambda: f"a new leader\n{others[0].output()}",
        )
        waiting.join(timeout=2 * WAIT_S)
        assert found == [b"two"]
    finally:
        leader.process.send_signal(signal.SIGCONT)
