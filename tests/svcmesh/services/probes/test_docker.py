"""The output of a Docker check that cannot connect to Docker."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.docker import DockerProbe


@pytest.mark.parametrize(("code", "has_hint"), [(errno.EACCES, True), (errno.ENOENT, False)])
async def test_denied_socket_access_suggests_the_docker_group(
    code: int, has_hint: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # File modes cannot cause the error, because they do not apply when the tests run as root.
    async def connect(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(asyncio.get_running_loop(), "create_unix_connection", connect)
    dialer = Dialer(docker_socket=str(tmp_path / "docker.sock"))
    definition = CheckDefinition("c", "c", DockerProbe("db", ("ping",)), timeout_s=10)
    result = await run_probe(definition, dialer, output_bytes_max=4096)
    dialer.close()
    assert result.status == "critical"
    assert os.strerror(code) in result.output
    assert ("SupplementaryGroups=docker" in result.output) is has_hint
