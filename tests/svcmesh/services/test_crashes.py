"""The report that tells other agents why an instance was deregistered."""

import asyncio

import pytest

from svcmesh.catalog.records import (
    CRASH_PREFIX,
)
from svcmesh.catalog.view.departures import FAILURE_REPORT
from svcmesh.services.checks.maintenance import maintenance_id
from svcmesh.services.crashes import KEEP_S
from tests.svcmesh.services.checks.tables import CRITICAL, WARNING
from tests.svcmesh.services.host import defined
from tests.svcmesh.services.world import service, ttl
from tests.virtual import in_virtual_time

WEB = service("web", 80, ttl("c", "web"))
REPORT = CRASH_PREFIX + "web"


@in_virtual_time
async def test_crash_is_reported_for_a_limited_time(host):
    await host.start([WEB]).deregister_service("web", failure="exit code 137")
    await asyncio.sleep(KEEP_S - 1)
    assert (host.checks[REPORT].name, host.checks[REPORT].output) == ("Crash", "exit code 137")
    await asyncio.sleep(2)
    assert host.checks == {}


@in_virtual_time
async def test_successor_does_not_inherit_the_report_or_its_deadline(host):
    local = host.start([WEB])
    await local.deregister_service("web", failure="first")
    await asyncio.sleep(KEEP_S - 1)
    await local.register_service(WEB)
    assert REPORT not in host.checks
    await local.deregister_service("web", failure="second")
    await asyncio.sleep(KEEP_S - 1)
    assert host.checks[REPORT].output == "second"


@pytest.mark.parametrize(
    ("status", "age_s", "reports"),
    [
        (CRITICAL, KEEP_S - 1, [FAILURE_REPORT]),
        (CRITICAL, KEEP_S + 1, []),
        (WARNING, 0, []),
        (None, 0, []),
    ],
)
@in_virtual_time
async def test_deregistration_reports_only_a_recent_critical_result(host, status, age_s, reports):
    local = host.start([WEB])
    if status:
        await local.report("c", status, "")
    await asyncio.sleep(age_s)
    await local.deregister_service("web")
    assert [record.name for record in host.checks.values()] == reports


@pytest.mark.parametrize("drained", ["", "web"])
@pytest.mark.parametrize(
    "remove",
    [lambda local: local.deregister_service("web"), lambda local: local.reconfigure([])],
    ids=["request", "reload"],
)
@in_virtual_time
async def test_drained_instance_and_its_sidecar_leave_without_a_report(host, drained, remove):
    sidecar = {"SidecarService": {"Name": "proxy"}}
    local = host.start([defined(Connect=sidecar, Check={"TTL": "1m"})])
    await local.set_maintenance(drained, "upgrade")
    await local.report("service:web", CRITICAL, "stopped")
    await remove(local)
    assert host.services == {}
    assert host.checks.keys() <= {maintenance_id("")}


@in_virtual_time
async def test_drained_sidecar_leaves_without_a_report_when_another_replaces_it(host):
    sidecar = {"SidecarService": {}}
    local = host.start([defined(ID="old", Connect=sidecar)])
    await local.set_maintenance("old", "upgrade")
    await local.reconfigure([defined(ID="new", Connect=sidecar)])
    assert {record.service_id for record in host.checks.values()} == {"new-sidecar-proxy"}
