"""A cluster that `svcmesh init` has set up."""

import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from svcmesh.lib.golang.formats import join_host_port
from tests.interop.processes import Child, fetch, killed_on_exit, wait_until
from tests.support.networks import temporary_network

SVCMESH = [sys.executable, "-m", "svcmesh_cli"]


class Host:
    def __init__(self, cluster: Cluster, name: str, address: str) -> None:
        self.cluster, self.name, self.address = cluster, name, address
        self.etc, self.data = (cluster.folder / address / part for part in ("etc", "data"))

    def init_command(self, *flags: str) -> list[str]:
        addresses = () if self.address == "default" else ("bind", "client")
        return [
            *("init", f"-node={self.name}", f"-config-dir={self.etc}", f"-data-dir={self.data}"),
            *(f"-{flag}={self.address}" for flag in addresses),
            *flags,
        ]

    def try_init(
        self, token: str, *flags: str, program: list[str] = SVCMESH
    ) -> subprocess.CompletedProcess[str]:
        command, variables = self.init_command(*flags), {"SVCMESH_JOIN_TOKEN": token}
        return subprocess.run(
            [*program, *command], env=os.environ | variables, capture_output=True, text=True
        )

    def init(self, token: str = "", *flags: str) -> str:
        done = self.try_init(token, *flags)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self, *, tree: Path | None = None) -> None:
        """Start the agent, from the source `tree` of another release if that is given."""
        program = SVCMESH if tree is None else [sys.executable, "-m", "cli"]
        command = [*program, "agent", f"-config-dir={self.etc}"]
        self.agent = Child(command, self.etc.with_name("log"), cwd=tree)
        self.cluster.cleanup.enter_context(killed_on_exit(self.agent))

    def http(self, path: str, body: object = None) -> Any:  # JSON
        address = "127.0.0.1" if self.address == "default" else self.address
        request = urllib.request.Request(
            f"http://{join_host_port(address, 8500)}/v1/{path}",
            method="GET" if body is None else "PUT",
            data=None if body is None else json.dumps(body).encode(),
            headers={"X-Consul-Token": self.cluster.management},
        )
        return json.loads(fetch(request).strip() or "null")

    def cli(self, *arguments: str) -> str:
        """Run a command against this agent with the management token, and return all output."""
        variables = {
            "CONSUL_HTTP_ADDR": join_host_port(self.address, 8500),
            "CONSUL_HTTP_TOKEN": self.cluster.management,
        }
        command = [*SVCMESH, *arguments]
        done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
        return done.stdout + done.stderr

    def wait_for_write(self) -> None:
        wait_until(lambda: self.http("kv/probe", 1), what=self.agent.output)

    def members(self) -> dict[str, tuple[str, int]]:
        return {one["Name"]: (one["Addr"], one["Status"]) for one in self.http("agent/members")}


class Cluster:
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder, self.cleanup, self.management = folder, cleanup, ""
        self.tokens: dict[str, str] = {}

    def first_server(self, address: str = "127.0.0.1", *flags: str) -> Host:
        host = Host(self, "s1", address)
        self.output = host.init("", *flags)
        self.tokens = {
            found[1]: found[0] for found in re.finditer(r"svcmesh1\.(\w+)\S+", self.output)
        }
        self.management = (host.etc / "private/management.token").read_text().strip()
        host.start()
        host.wait_for_write()
        return host


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    with temporary_network(), ExitStack() as cleanup:
        yield Cluster(tmp_path, cleanup)
