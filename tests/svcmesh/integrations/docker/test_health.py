"""The check that mirrors a container's health, across restarts and over years of virtual time."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from svcmesh.catalog.records import HealthStatus
from svcmesh.integrations.docker import follower
from svcmesh.integrations.docker.follower import ContainerFollower
from svcmesh.integrations.docker.ports import Placement
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.docker.fake_docker import container
from tests.svcmesh.services.host import Host

DB = "host1:db:6379"
CHECK = f"container:{DB}"
HEALTHY = ("passing", "healthy, started at 2026-01-01T00:00:00.123Z")
STARTING = ("critical", "starting")


class Engine:
    """Replaces the Docker client, because virtual time allows no sockets. It has one container."""

    socket = "docker.sock"

    def __init__(self):
        self.db = container("db", health="healthy")
        self.state = self.db["State"]
        self._disconnected = asyncio.Event()

    async def get(self, path, **_):
        running = [self.db] if self.state["Running"] else []
        return json.dumps(running if path == "/containers/json" else self.db).encode()

    @asynccontextmanager
    async def events(self, **_):
        yield self

    def __aiter__(self):
        return self

    async def __anext__(self):
        await self._disconnected.wait()
        self._disconnected.clear()
        raise StopAsyncIteration

    async def close(self):
        pass

    async def restart(self, health, **state):
        """Return with the container in a new state, and wait until the agent has reconnected."""
        self.state |= {"Health": {"Status": health}, **state}
        self._disconnected.set()
        await asyncio.sleep(follower.RETRY_S + 1)


@pytest.fixture
def host(monkeypatch):
    return Host(monkeypatch)


@pytest.fixture
def engine(monkeypatch):
    engine = Engine()
    monkeypatch.setattr(follower, "Docker", lambda _: engine)
    return engine


@asynccontextmanager
async def agent(host):
    subject = ContainerFollower(Engine.socket, host.start(), Placement("host1", "10.0.0.5"), None)
    await subject.start()
    await asyncio.sleep(5)
    try:
        yield
    finally:
        await subject.close()
        await host.stop()


def result(host):
    check = host.local.running.check_record(CHECK)
    return check.status, check.output


@pytest.mark.parametrize(
    ("health", "state", "expected"),
    [
        ("starting", {}, HEALTHY),
        ("starting", {"StartedAt": "2026-01-01T01:00:00.123456789+01:00"}, HEALTHY),
        ("starting", {"StartedAt": "2026-01-01T00:00:00.5Z"}, STARTING),
        ("starting", {"Paused": True}, ("critical", "paused")),
        ("unhealthy", {}, ("critical", "unhealthy")),
    ],
)
@pytest.mark.parametrize("is_agent_down", [False, True])
@in_virtual_time
async def test_starting_replaces_healthy_only_if_the_container_has_restarted(
    host, engine, is_agent_down, health, state, expected
):
    async with agent(host):
        assert result(host) == HEALTHY
        if not is_agent_down:
            await engine.restart(health, **state)
            assert result(host) == expected
    await engine.restart(health, **state)
    async with agent(host):
        assert result(host) == expected


@in_virtual_time
async def test_unhealthy_container_stays_critical_through_a_live_restore(host, engine):
    async with agent(host):
        await engine.restart("unhealthy")
        await engine.restart("starting")
        assert result(host) == STARTING


@in_virtual_time
async def test_check_that_was_failed_through_the_api_is_not_passed_by_starting(host, engine):
    async with agent(host):
        await host.local.report(CHECK, HealthStatus.CRITICAL, HEALTHY[1])
        await engine.restart("starting")
        assert result(host) == STARTING


@in_virtual_time
async def test_starting_replaces_healthy_if_the_start_time_is_unknown(host, engine):
    del engine.state["StartedAt"]
    async with agent(host):
        assert result(host) == ("passing", "healthy")
        await engine.restart("starting")
        assert result(host) == STARTING


@in_virtual_time
async def test_restarted_container_is_followed_with_a_full_disk(host, engine):
    async with agent(host):
        host.disk.is_full = True
        await engine.restart("starting", StartedAt="2026-01-02T00:00:00Z")
        assert result(host) == STARTING
        for health in ("healthy", "starting"):
            await engine.restart(health)
            assert result(host) == ("passing", "healthy, started at 2026-01-02T00:00:00.000Z")
