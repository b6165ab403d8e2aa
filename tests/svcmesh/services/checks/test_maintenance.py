"""When maintenance mode ends, and that each change of it is durable."""

import asyncio

import pytest

from svcmesh.errors import (
    UnknownServiceError,
)
from svcmesh.lib.disk.data_dir import DAMAGED
from svcmesh.services import local as local_module
from svcmesh.services.checks.maintenance import maintenance_id
from svcmesh.services.damage import ADVICE, CHECK_PREFIX, COPY_DELAY_S
from svcmesh.services.local import MAINTENANCE_POLL_S
from svcmesh.services.persistence import check_plan
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING
from tests.svcmesh.services.host import defined, now_utc, settle
from tests.svcmesh.services.world import persisted_check_ids, service, ttl

WEB = service("web", 80)
CHECK_ID = maintenance_id("web")


@in_virtual_time
async def test_only_a_new_end_time_replaces_existing_maintenance(host):
    local = host.start([WEB])
    await local.set_maintenance("web", "first", ends_utc=now_utc() + 5)
    await local.set_maintenance("web", "second", ends_utc=now_utc() + 10)
    await local.set_maintenance("web", "third")
    await asyncio.sleep(9)
    assert host.checks[CHECK_ID].notes == "second (until 2027-01-15 08:00 UTC)"
    await asyncio.sleep(2)
    assert (host.checks, host.saved.checks) == ({}, [])


@in_virtual_time
async def test_end_time_follows_a_step_of_the_wall_clock(host, monkeypatch):
    await host.start().set_maintenance("", "upgrade", ends_utc=now_utc() + 3600)
    monkeypatch.setattr(local_module.time, "time", lambda: now_utc() + 3600)
    await asyncio.sleep(MAINTENANCE_POLL_S + 1)
    assert host.checks == {}


@in_virtual_time
async def test_maintenance_that_expired_during_an_outage_is_never_published(host):
    await host.start().set_maintenance("", "upgrade", ends_utc=now_utc() + 5)
    await host.stop()
    await asyncio.sleep(6)
    host.start()
    assert host.checks == {}
    await settle()
    assert host.saved.checks == []


@in_virtual_time
async def test_expiry_pauses_between_attempts_while_the_disk_is_full(host):
    await host.start().set_maintenance("", "upgrade", ends_utc=now_utc() + 5)
    await asyncio.sleep(4)
    host.disk.is_full, host.disk.writes = True, 0
    await asyncio.sleep(MAINTENANCE_POLL_S + 2)
    assert (host.disk.writes, len(host.checks)) == (2, 1)


@pytest.mark.parametrize("reason", ["upgrade", None])
@in_virtual_time
async def test_maintenance_of_an_unknown_service_is_rejected(host, reason):
    with pytest.raises(UnknownServiceError):
        await host.start().set_maintenance("web", reason)


@pytest.mark.parametrize(("is_deregistered", "remains"), [(False, True), (True, False)])
@in_virtual_time
async def test_renamed_instance_stays_drained_unless_it_was_deregistered(
    host, is_deregistered, remains
):
    local = host.start([WEB])
    await local.set_maintenance("web", "upgrade", ends_utc=now_utc() + 60)
    await host.stop()
    host.start([] if is_deregistered else [WEB])
    await host.stop()
    host.start([defined("shop", ID="web")])
    await settle()
    assert (CHECK_ID in host.checks) is (CHECK_ID in persisted_check_ids(host.disk)) is remains


@pytest.mark.parametrize(
    ("has_end", "change", "remains"),
    [
        pytest.param(False, lambda local: settle(), True, id="enabled"),
        pytest.param(False, lambda local: local.set_maintenance("web", None), False, id="disabled"),
        pytest.param(
            False, lambda local: local.deregister_service("web"), False, id="deregistered"
        ),
        pytest.param(False, lambda local: local.reconfigure([]), False, id="file removed"),
        pytest.param(True, lambda local: local.deregister_service("web"), True, id="retained"),
    ],
)
@in_virtual_time
async def test_latest_change_survives_a_crash_that_damages_the_journal(
    host, has_end, change, remains
):
    local = host.start([WEB])
    await asyncio.sleep(2 * COPY_DELAY_S)
    await local.set_maintenance("web", "upgrade", ends_utc=now_utc() + 60 if has_end else 0)
    await asyncio.sleep(2 * COPY_DELAY_S)
    await change(local)
    await asyncio.sleep(2 * COPY_DELAY_S)
    await host.crash()
    host.disk.commit({DAMAGED: b"true"} | check_plan(CHECK_ID, None))
    host.start([] if has_end else [WEB])
    assert (CHECK_ID in host.checks) is remains


@in_virtual_time
async def test_damage_holds_an_instance_across_restarts_until_a_reload(host):
    await host.start([WEB], [ttl("c")]).report("c", PASSING, "")
    await host.local.set_maintenance("web", "upgrade")
    await host.stop()
    host.disk.commit({DAMAGED: b"true"} | check_plan(CHECK_ID, None))
    for _ in range(2):
        host.start([WEB], [ttl("c")])
        assert host.statuses == dict.fromkeys(["c", CHECK_ID, CHECK_PREFIX + "web"], CRITICAL)
        assert host.local.running.failures == {"kept critical (web)": ADVICE}
        await host.stop()
    await host.start([WEB]).reconfigure([WEB])
    assert [*host.checks] == [CHECK_ID]
    await host.stop()
    host.start([WEB])
    assert [*host.checks] == [CHECK_ID]
