"""The check that mirrors a container's health, across restarts and over years of virtual time."""

import asyncio
import json
from contextlib import asynccontextmanager
from random import Random

import pytest

from gossip.driver import loop_monitor
from svcmesh.catalog.records import HealthStatus
from svcmesh.integrations.docker import follower
from svcmesh.integrations.docker.follower import ContainerFollower
from svcmesh.integrations.docker.ports import Placement
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.services.checks.table import CheckConfig
from svcmesh.services.local import LocalSettings
from svcmesh.services.probes.docker_api import DockerError
from tests.support.builders import new_local_state
from tests.support.virtual import in_virtual_time
from tests.svcmesh.integrations.docker.fake_docker import container
from tests.svcmesh.services.host import Host
from tests.svcmesh.services.world import Published

DAY_S = 86400
DB = "host1:db:6379"
CHECK = f"container:{DB}"
HEALTHY = ("passing", "healthy, started at 2026-01-01T00:00:00.123Z")
STARTING = ("critical", "starting")
RUNNING = ("passing", "running")


class Engine:
    """Replaces the Docker client, because virtual time allows no sockets. It has one container."""

    socket = "docker.sock"

    def __init__(self):
        self.db = container("db", health="healthy")
        self.state = self.db["State"]
        self.is_down = False
        self._disconnected = asyncio.Event()

    async def get(self, path, **_):
        if self.is_down:
            raise DockerError("connection refused")
        running = [self.db] if self.state["Running"] else []
        return json.dumps(running if path == "/containers/json" else self.db).encode()

    @asynccontextmanager
    async def events(self, **_):
        if self.is_down:
            raise DockerError("connection refused")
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


@pytest.fixture
def slow_timers(monkeypatch):
    """Lengthen the periodic timers, so that a year passes quickly."""
    monkeypatch.setattr(loop_monitor, "TICK_S", 10 * DAY_S)
    monkeypatch.setattr(follower, "SCAN_INTERVAL_S", 10 * DAY_S)


@asynccontextmanager
async def agent(host, **settings):
    # After 194 days, a float cannot resolve asyncio's default of 1 ns, and no timer would fire.
    asyncio.get_running_loop()._clock_resolution = 1e-6
    local_settings = LocalSettings("n1", **settings)
    host.local = new_local_state(
        GroupCommitter(host.disk), Published(), local_settings, rng=Random(1)
    )
    host.local.load(host.saved, ())
    subject = ContainerFollower(Engine.socket, host.local, Placement("host1", "10.0.0.5"), None)
    await subject.start()
    await asyncio.sleep(5)
    try:
        yield
    finally:
        await subject.close()
        await host.local.close()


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


@pytest.mark.parametrize("health", ["healthy", "starting"])
@pytest.mark.usefixtures("slow_timers")
@in_virtual_time
async def test_unchanged_container_is_renewed_every_half_year(host, engine, health):
    async with agent(host):
        await engine.restart(health)
        renewed_on_days = set()
        for _ in range(80):
            await asyncio.sleep(10 * DAY_S)
            assert result(host) == HEALTHY
            renewed_on_days.add(host.local.running.table[CHECK].checked_at // DAY_S)
        assert renewed_on_days == {0, 182, 365, 547, 730}


@pytest.mark.usefixtures("slow_timers")
@in_virtual_time
async def test_agent_restart_renews_a_ttl_that_is_about_to_expire(host, engine):
    for down_days in (1, 363):
        async with agent(host):
            assert result(host) == HEALTHY
        await asyncio.sleep(down_days * DAY_S)
    async with agent(host):
        await asyncio.sleep(2 * DAY_S)
        assert result(host) == HEALTHY


@pytest.mark.parametrize(
    ("is_running", "expected"), [(True, HEALTHY), (False, ("critical", "stopped"))]
)
@in_virtual_time
async def test_scan_of_an_unchanged_container_writes_nothing(host, engine, is_running, expected):
    async with agent(host):
        await host.local.set_maintenance(DB, "keeps the service while its container is stopped")
        await engine.restart("healthy", Running=is_running)
        await asyncio.sleep(follower.SCAN_INTERVAL_S)
        writes = host.disk.writes
        await asyncio.sleep(3 * follower.SCAN_INTERVAL_S)
        assert (result(host), host.disk.writes) == (expected, writes)


@in_virtual_time
async def test_healthy_container_survives_a_live_restore_with_discarded_output(host, engine):
    async with agent(host, checks=CheckConfig(discards_output=True)):
        await engine.restart("starting")
        assert result(host) == HEALTHY


@in_virtual_time
async def test_container_without_a_health_check_is_paused_with_a_full_disk(host, engine):
    del engine.state["Health"]
    async with agent(host):
        assert result(host) == RUNNING
        host.disk.is_full = True
        await engine.restart("none", Paused=True)
        assert result(host) == ("critical", "paused")
        await engine.restart("none", Paused=False)
        assert result(host) == RUNNING


@pytest.mark.parametrize(("is_paused", "status"), [(False, "passing"), (True, "critical")])
@in_virtual_time
async def test_container_without_a_health_check_is_registered_with_its_true_status(
    host, engine, is_paused, status
):
    engine.state |= {"Health": None, "Paused": is_paused}
    async with agent(host):
        assert host.local.running.table[CHECK].definition.status == status


@pytest.mark.parametrize(("health", "expected"), [("none", RUNNING), ("healthy", HEALTHY)])
@in_virtual_time
async def test_container_is_critical_after_a_reboot_until_docker_reports_it(
    host, engine, health, expected
):
    engine.state["Health"]["Status"] = health
    async with agent(host):
        engine.is_down = True
    async with agent(host):
        assert result(host) == expected
    host.boot_id = "second boot"
    async with agent(host):
        await asyncio.sleep(60)
        assert result(host) == ("critical", "")
        engine.is_down = False
        await asyncio.sleep(2.5)
        assert result(host) == expected
