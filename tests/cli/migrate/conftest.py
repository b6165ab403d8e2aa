"""Fixtures for the host on which `svcmesh migrate host` runs."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.migration.host.handover import Handover, Waiting
from tests.cli.conftest import StubApi
from tests.svcmesh.migration.host.recorded import write_consul_dir


@pytest.fixture
def config(tmp_path: Path, api: StubApi) -> Path:
    """Write a svcmesh configuration whose HTTP address is that of the stub API."""
    host, port = api.address.removeprefix("http://").split(":")
    write_consul_dir(tmp_path / "consul", checks=())
    path = tmp_path / "svcmesh.json"
    settings = {
        "node_name": "web-1", "data_dir": f"{tmp_path}/own", "bind_addr": host,
        "client_addr": host, "ports": {"http": int(port), "dns": -1},
        "consul": {"servers": [api.address], "data_dir": f"{tmp_path}/consul"},
    }  # fmt: skip
    path.write_text(json.dumps(settings))
    return path


@pytest.fixture
def waiting(tmp_path: Path) -> Iterator[DataDir]:
    """Make this process act as a svcmesh agent on standby, including after a SIGHUP."""
    data_dir = DataDir(tmp_path / "own")
    handover = Handover(tmp_path / "own")

    def begin(*_: object) -> None:
        handover.begin()
        handover.mark_waiting(Waiting(os.getpid()))

    begin()
    before = signal.signal(signal.SIGHUP, begin)
    yield data_dir
    signal.signal(signal.SIGHUP, before)
    data_dir.close()
