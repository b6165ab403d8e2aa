"""Run svcmesh agents and third-party programs as child processes of a test."""

import contextlib
import io
import json
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

SERF_STATUS = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}

PATIENCE_S = 180.0
"""The default timeout. It is generous for busy machines, and only failing tests reach it."""

LONG_TIMEOUTS = "tests.interop.long_timeouts"
"""A `program` for `Svcmesh` that tolerates servers that stall for a few seconds."""


def require_program(name: str) -> str:
    """Return the path of the program `name`, or skip the test if it is not installed."""
    path = shutil.which(name)
    if path is None:
        pytest.skip(f"{name} is not installed")
    return path


def free_port() -> int:
    """Return a TCP port that is unused on 127.0.0.1."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def wait_until(
    condition: Callable[[], object],
    *,
    what: str | Callable[[], str],
    within_s: float = PATIENCE_S,
    every_s: float = 0.05,
) -> float:
    """Poll until `condition` is truthy, and return the elapsed seconds.

    An OSError, which includes HTTP errors, counts as false. After `within_s`, the test fails with
    the message `what`.
    """
    start = time.monotonic()
    while True:
        error: OSError | None = None
        try:
            if condition():
                return time.monotonic() - start
        except OSError as caught:
            error = caught
        if time.monotonic() - start > within_s:
            message = what if isinstance(what, str) else what()
            pytest.fail(f"not within {within_s:.0f} s: {message}{f' ({error})' if error else ''}")
        time.sleep(every_s)


def fetch(request: urllib.request.Request | str, *, timeout_s: float = PATIENCE_S) -> bytes:
    """Send an HTTP request and return the response body.

    Raises:
        urllib.error.HTTPError: The status is an error. The connection is closed, but the body can
        still be read.
    """
    try:
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        with error:
            error.read = io.BytesIO(error.read()).read
        raise


class Child:
    """A child process whose output is appended to a log file."""

    def __init__(self, command: list[str], log: Path, *, cwd: Path | None = None) -> None:
        self.log, self._command, self._cwd = log, command, cwd
        self.begin()

    def begin(self) -> None:
        """Start the process. Call it again to restart a process that has exited."""
        with self.log.open("ab") as out:
            self.process = subprocess.Popen(
                self._command, stdout=out, stderr=subprocess.STDOUT, cwd=self._cwd
            )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def interrupt(self) -> int:
        """Send SIGINT, wait for the process to exit, and return its exit status."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(timeout=PATIENCE_S)

    def terminate(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=PATIENCE_S)


class Svcmesh(Child):
    """A svcmesh agent process that uses the default ports on its own loopback address."""

    def __init__(
        self,
        name: str,
        address: str,
        folder: Path,
        *flags: str,
        tree: Path | None = None,
        program: str = "svcmesh_cli",
    ) -> None:
        """Start the agent. `tree` is the source tree of a different release to run, if any."""
        self.name, self.address, self.folder = name, address, folder
        if tree is not None and program == "svcmesh_cli":
            program = "cli"  # the name of its directory in that tree
        super().__init__(
            [
                *(sys.executable, "-m", program, "agent"),
                *("-node", name, "-bind", address, "-client", address),
                *("-data-dir", str(folder / name), *flags),
            ],
            folder / f"{name}.log",
            cwd=tree,
        )

    def http(
        self, path: str, *, method: str = "GET", body: object = None, token: str = ""
    ) -> Any:  # JSON
        request = urllib.request.Request(
            f"http://{self.address}:8500{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"X-Consul-Token": token} if token else {},
        )
        content = fetch(request)
        return json.loads(content) if content.strip() else None

    def statuses(self) -> dict[str, str]:
        """Return the status of each member by name, or an empty dict if the request fails."""
        with contextlib.suppress(OSError):
            return {
                member["Name"]: SERF_STATUS[member["Status"]]
                for member in self.http("/v1/agent/members")
            }
        return {}

    def register(self, **definition: object) -> None:
        self.http("/v1/agent/service/register", method="PUT", body=definition)

    def wait_until_synced(self) -> None:
        """Wait for the first catalog sync. A lookup is no proof, because a server may answer it."""
        wait_until(lambda: self.http("/v1/status/ready"), what=self.output)

    def wait_until_persisted(self, member: str, *, pool: str = "peers") -> None:
        """Wait until the agent has saved `member` to disk as a peer to rejoin after a restart."""
        file = self.folder / self.name / "serf" / f"{pool}.json"
        wait_until(lambda: f'"{member}"' in file.read_text(), what=f"{member} in {file}")

    def wait_until_up(self) -> None:
        def is_up() -> bool:
            assert self.process.poll() is None, self.output()
            return bool(self.statuses())

        wait_until(is_up, what=lambda: f"{self.name} answers HTTP\n{self.output()}")


class Serf(Child):
    """A `serf agent` process."""

    def __init__(self, name: str, address: str, folder: Path, *flags: str) -> None:
        self.name, self.address = name, address
        self.rpc = f"-rpc-addr={address}:7373"
        super().__init__(
            ["serf", "agent", f"-node={name}", f"-bind={address}:8301", self.rpc, *flags],
            folder / f"{name}.log",
        )

    def command(self, *arguments: str) -> str:
        done = subprocess.run(
            ["serf", arguments[0], self.rpc, *arguments[1:]],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        return done.stdout

    def statuses(self) -> dict[str, str]:
        with contextlib.suppress(ValueError):
            members = json.loads(self.command("members", "-format=json"))["members"]
            return {member["name"]: member["status"] for member in members}
        return {}

    def wait_until_up(self) -> None:
        wait_until(self.statuses, what=lambda: f"{self.name} answers\n{self.output()}")


@contextlib.contextmanager
def running[Agent: (Svcmesh, Serf)](first: Agent, *others: Svcmesh | Serf) -> Iterator[Agent]:
    """Wait until all agents respond, yield the first, and kill any that still run on exit."""
    with killed_on_exit(first, *others):
        for agent in (first, *others):
            agent.wait_until_up()
        yield first


@contextlib.contextmanager
def killed_on_exit(*children: Child) -> Iterator[None]:
    """Kill any of `children` that are still running when the block exits."""
    try:
        yield
    finally:
        for child in children:
            if child.process.poll() is None:
                child.kill()
