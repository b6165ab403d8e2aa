"""An agent in a container tells a restart of its own container from the end of Docker."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from svcmesh.integrations.docker import follower
from svcmesh.integrations.docker.follower import ContainerFollower
from svcmesh.integrations.docker.ports import Placement
from svcmesh.lib.disk.data_dir import DataDir
from tests.support.patience import until
from tests.svcmesh.integrations.docker.fake_docker import Docker, container
from tests.svcmesh.services.world import Published, local_state


@asynccontextmanager
async def following(directory):
    """Provide a fake Docker with three containers, its follower, and the published services."""
    docker, published = Docker(directory / "docker.sock"), Published()
    local = local_state(DataDir(None), published)
    await docker.start()
    for name in ("agent", "db", "web"):
        await docker.put(container(name))
    subject = ContainerFollower(str(docker.socket), local, Placement("host1", "10.0.0.5"), None)
    await subject.start()
    try:
        await until(lambda: len(published.ports) == 3)
        yield docker, subject, published
    finally:
        await subject.close()
        await docker.stop()
        await local.close()


@pytest.fixture(autouse=True)
def in_container(monkeypatch):
    monkeypatch.setattr(follower, "is_in_container", lambda: True)


async def test_host_is_not_stopping_while_docker_accepts_requests(tmp_path):
    async with following(tmp_path) as (docker, subject, _):
        for name in ("agent", "db"):
            await docker.tell(container(name), "kill", signal="15")
        assert not await subject.is_host_stopping()


@pytest.mark.parametrize("is_in_container", [False, True])
async def test_docker_that_refuses_requests_stops_an_agent_in_a_container(
    tmp_path, monkeypatch, is_in_container
):
    monkeypatch.setattr(follower, "is_in_container", lambda: is_in_container)
    async with following(tmp_path) as (docker, subject, _):
        await docker.begin_shutdown()
        assert await subject.is_host_stopping() == is_in_container


@pytest.mark.parametrize(("retry_s", "is_stopping"), [(600, True), (0.001, False)])
async def test_closed_event_stream_counts_only_until_the_first_retry(
    tmp_path, monkeypatch, retry_s, is_stopping
):
    monkeypatch.setattr(follower, "RETRY_S", retry_s)
    async with following(tmp_path) as (docker, subject, _):
        await docker.stop()
        await until(lambda: subject.failures)
        await asyncio.sleep(0.01)
        assert await subject.is_host_stopping() == is_stopping


@pytest.mark.parametrize("signaled", [["agent"], ["agent", "db"]])
async def test_silence_counts_only_if_several_containers_were_signaled(
    tmp_path, monkeypatch, signaled
):
    monkeypatch.setattr(follower, "LAST_PING_S", 0.05)
    async with following(tmp_path) as (docker, subject, published):
        await docker.begin_shutdown()
        docker.socket.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as silent:
            silent.bind(str(docker.socket))
            silent.listen()
            for name in signaled:
                await docker.tell(container(name), "kill", signal="15")
            await docker.end(container("web"))  # Its withdrawal shows that the events have arrived.
            await until(lambda: len(published.ports) == 2)
            assert await subject.is_host_stopping() == (len(signaled) > 1)
