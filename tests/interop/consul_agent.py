"""A real Consul agent."""

import json
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from tests.interop.processes import PATIENCE_S, Child, fetch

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
