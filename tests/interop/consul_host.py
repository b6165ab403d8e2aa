"""A host that is migrated from Consul."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.interop.processes import PATIENCE_S, fetch

CONSUL = os.environ.get("CONSUL_BINARY") or shutil.which("consul")
SERVER, HOST = "127.0.61.1", "127.0.61.2"


def http(address: str, path: str, *, method: str = "GET", body: object = None) -> Any:  # JSON
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{address}:8500{path}", method=method, data=data)
    content = fetch(request)
    return json.loads(content) if content.strip() else None


class Host:
    """A host's Consul and svcmesh configuration, and commands to stop and start Consul."""

    def __init__(
        self,
        folder: Path,
        name: str = "web-1",
        address: str = HOST,
        *,
        joins: str = SERVER,
        **settings: object,
    ) -> None:
        """Write both files. `joins` is a Consul server's address; `settings` are for Consul."""
        common = {"node_name": name, "bind_addr": address, "client_addr": address}
        common |= {"retry_join": [joins], "retry_interval": "1s"}
        self.consul, self.svcmesh = folder / "consul.json", folder / "svcmesh.json"
        self.consul.write_text(json.dumps(common | {"data_dir": f"{folder}/consul"} | settings))
        block = {"servers": [f"{joins}:8500"], "data_dir": f"{folder}/consul"}
        own = common | {"data_dir": f"{folder}/svcmesh", "consul": block}
        self.svcmesh.write_text(json.dumps(own))
        self._pid = folder / "consul.pid"
        self.stop = f"kill -9 $(cat {self._pid})"
        self.start = (
            f"setsid {CONSUL} agent -config-file={self.consul} >>{folder}/consul.log 2>&1 "
            f"</dev/null & echo $! >{self._pid}"
        )

    def migrate(
        self, *flags: str, program: Sequence[str] = ("-m", "svcmesh_cli")
    ) -> subprocess.CompletedProcess[str]:
        lines = [f"-stop={self.stop}", f"-start={self.start}", f"-config-file={self.svcmesh}"]
        return subprocess.run(
            [sys.executable, *program, "migrate", "host", *lines, *flags],
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE_S,
        )

    def end(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            os.kill(int(self._pid.read_text()), signal.SIGKILL)
