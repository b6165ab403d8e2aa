"""A svcmesh agent in a real Consul LAN pool: membership, and user events in both directions."""

import json
import os
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.processes import PATIENCE_S, Child, Svcmesh, fetch, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

CONSUL = os.environ.get("CONSUL_BINARY") or shutil.which("consul")
CONSUL_ADDRESS, SVCMESH_ADDRESS = "127.0.59.1", "127.0.59.2"


def dev_server_command(name: str, address: str) -> list[str]:
    """Return the command that runs an in-memory Consul server with Consul's default gossip timing.

    With `-dev` alone, Consul declares a member failed after less than half a second of silence.
    """
    assert CONSUL is not None
    timing = 'probe_interval = "1s" probe_timeout = "500ms" suspicion_mult = 4'
    return [
        *(CONSUL, "agent", "-dev", f"-node={name}", f"-bind={address}", f"-client={address}"),
        f"-hcl=disable_update_check = true gossip_lan {{ {timing} }}",
    ]


class Consul(Child):
    """A `consul agent -dev` process."""

    def __init__(self, folder: Path) -> None:
        super().__init__(dev_server_command("theirs", CONSUL_ADDRESS), folder / "consul.log")

    def http(self, path: str, *, method: str = "GET", body: bytes = b"") -> Any:  # JSON
        request = urllib.request.Request(
            f"http://{CONSUL_ADDRESS}:8500{path}", method=method, data=body or None
        )
        return json.loads(fetch(request))

    def command(self, *arguments: str) -> str:
        done = subprocess.run(
            [str(CONSUL), arguments[0], f"-http-addr={CONSUL_ADDRESS}:8500", *arguments[1:]],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        return done.stdout


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Consul, Svcmesh]]:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    folder = tmp_path_factory.mktemp("consul")
    consul = Consul(folder)
    svcmesh = Svcmesh(
        "ours", SVCMESH_ADDRESS, folder, f"-retry-join={CONSUL_ADDRESS}", "-retry-interval=1s"
    )
    with killed_on_exit(consul, svcmesh):
        svcmesh.wait_until_up()
        wait_until(
            lambda: svcmesh.statuses() == {"ours": "alive", "theirs": "alive"},
            what=lambda: f"svcmesh has joined\n{svcmesh.output()}\n{consul.output()}",
        )
        yield consul, svcmesh


def test_consul_lists_svcmesh_as_an_alive_client(agents: tuple[Consul, Svcmesh]) -> None:
    consul, _ = agents

    def row() -> list[str]:
        lines = consul.command("members").splitlines()
        return next((line.split() for line in lines if line.startswith("ours ")), [])

    wait_until(lambda: row()[2:4] == ["alive", "client"], what="alive in consul members")
    assert row()[1] == f"{SVCMESH_ADDRESS}:8301"
    assert row()[6] == "dc1"


def test_user_events_both_ways(agents: tuple[Consul, Svcmesh]) -> None:
    consul, svcmesh = agents
    consul.http("/v1/event/fire/from-theirs?node=ours", method="PUT", body=b"hello")
    svcmesh.http("/v1/event/fire/from-ours?node=theirs", method="PUT")

    def names(agent: Consul | Svcmesh) -> list[str]:
        return [event["Name"] for event in agent.http("/v1/event/list")]

    wait_until(lambda: "from-theirs" in names(svcmesh), what="Consul's event received")
    wait_until(lambda: "from-ours" in names(consul), what="svcmesh's event received")
    (event,) = svcmesh.http("/v1/event/list?name=from-theirs")
    assert event["Payload"] == "aGVsbG8="
    assert event["NodeFilter"] == "ours"
