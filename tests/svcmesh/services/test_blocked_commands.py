"""What lets a check run again while a command from an earlier run cannot be ended."""

import asyncio

import pytest

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.kind import ProbeResult
from svcmesh.services.validation import ScriptPolicy
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.host import defined


def service(name):
    check = {"DockerContainerID": name, "Args": ["ping"], "Interval": "1s", "Timeout": "5s"}
    return defined(name, Check=check)


@pytest.fixture
def started(monkeypatch):
    """The container of each command so far. The first command in a container never ends."""
    containers = []

    async def run(probe, _):
        containers.append(probe.container)
        if containers.count(probe.container) == 1:
            await asyncio.Event().wait()
        return ProbeResult(HealthStatus.PASSING, "")

    monkeypatch.setattr(DockerProbe, "_run", run)
    return containers


async def start(host, wait_s):
    local = host.start([service("web")], scripts=ScriptPolicy(configured=True, registered=True))
    await local.register_service(service("db"))
    await asyncio.sleep(wait_s)
    return local


@in_virtual_time
async def test_reload_releases_configured_and_registered_checks(host, started):
    local = await start(host, 30)
    assert "`svcmesh reload`" in host.checks["service:db"].output
    await local.reconfigure([service("web")])
    await asyncio.sleep(2)
    assert host.statuses == {"service:db": "passing", "service:web": "passing"}


@pytest.mark.parametrize("wait_s", [1, 30], ids=["during the hung run", "after its timeout"])
@in_virtual_time
async def test_removal_releases_only_that_check(host, started, wait_s):
    local = await start(host, wait_s)
    await local.deregister_service("db")
    await local.register_service(service("db"))
    await asyncio.sleep(2)
    assert host.statuses == {"service:db": "passing", "service:web": "critical"}


@in_virtual_time
async def test_repeated_registrations_start_no_further_command(host, started):
    local = await start(host, 0)
    for _ in range(5):
        await asyncio.sleep(10)
        await local.register_service(service("db"))
    assert sorted(started) == ["db", "web"]
