"""Docker checks: daemon address, connection errors and commands that time out."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes import docker_api
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.docker_api import DEFAULT_SOCKET, default_address
from tests.support.patience import until
from tests.svcmesh.integrations.docker.fake_docker import Docker, container


@pytest.mark.parametrize("is_in_container", [False, True])
@pytest.mark.parametrize(("code", "has_hint"), [(errno.EACCES, True), (errno.ENOENT, False)])
async def test_denied_socket_access_suggests_the_docker_group(
    code: int,
    is_in_container: bool,
    has_hint: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # File modes cannot cause the error, because they do not apply when the tests run as root.
    async def connect(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(docker_api, "is_in_container", lambda: is_in_container)
    monkeypatch.setattr(asyncio.get_running_loop(), "create_unix_connection", connect)
    dialer = Dialer(docker_socket=str(tmp_path / "docker.sock"))
    definition = CheckDefinition("c", "c", DockerProbe("db", ("ping",)), timeout_s=10)
    result = await run_probe(definition, dialer, output_bytes_max=4096)
    dialer.close()
    assert result.status == "critical"
    assert os.strerror(code) in result.output
    hint = "--group-add" if is_in_container else "SupplementaryGroups=docker"
    assert (hint in result.output) is has_hint


@pytest.mark.parametrize(
    ("environment", "address"),
    [
        ({}, DEFAULT_SOCKET),
        ({"DOCKER_HOST": "unix:///run/user/1/docker.sock"}, "/run/user/1/docker.sock"),
        ({"DOCKER_HOST": "tcp://h:2375"}, "tcp://h:2375"),
        ({"DOCKER_HOST": "tcp://h:2376", "DOCKER_TLS_VERIFY": "1"}, DEFAULT_SOCKET),
        ({"DOCKER_HOST": "ssh://h"}, DEFAULT_SOCKET),
    ],
)
def test_docker_host_selects_the_daemon(environment: dict[str, str], address: str) -> None:
    assert default_address(environment) == address


async def test_no_command_starts_while_one_that_timed_out_is_running(tmp_path: Path) -> None:
    docker, there = Docker(tmp_path / "docker.sock"), container("db")
    await docker.start()
    await docker.put(there)
    docker.may_exit.clear()
    dialer = Dialer(docker_socket=str(docker.socket))

    async def status(timeout_s: float) -> str:
        check = CheckDefinition("c", "c", DockerProbe(there["Id"], ("ping",)), timeout_s=timeout_s)
        return (await run_probe(check, dialer, output_bytes_max=4096)).status

    assert [await status(0.02) for _ in range(3)] == ["critical"] * 3
    await until(lambda: docker.commands)
    assert len(dialer.commands) == 1
    docker.may_exit.set()
    assert await status(60) == "passing"
    assert (len(docker.commands), dialer.commands) == (2, {})
    await docker.stop()


async def test_daemon_that_has_dropped_the_preferred_api_version_is_usable(tmp_path):
    docker = Docker(tmp_path / "docker.sock")
    docker.oldest_version = "1.50"
    await docker.start()
    client = docker_api.Docker(str(docker.socket))
    assert await client.get("/exec/run1/json") == b'{"ExitCode": 0}'
    await client.close()
    await docker.stop()
