"""Which check results survive a restart of the agent, and for how long."""

import asyncio

import pytest
from msgspec.structs import replace

from svcmesh.services import last_states
from svcmesh.services.last_states import RESTART_S, SAVE_PAUSE_S
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING, WARNING, check, ttl_check
from tests.svcmesh.services.host import PROBE_S, Host, defined, settle
from tests.svcmesh.services.world import ttl

HOURLY = check(interval_s=3600.0)


@pytest.mark.parametrize(
    ("end", "down_s", "boot_ids", "status"),
    [
        (Host.stop, RESTART_S - 1, ("a", "a"), PASSING),
        (Host.stop, RESTART_S + 1, ("a", "a"), CRITICAL),
        (Host.stop, 0, ("a", "b"), CRITICAL),
        (Host.stop, 0, ("a", ""), PASSING),
        (Host.stop, RESTART_S + 1, ("", ""), CRITICAL),
        (Host.crash, 3600, ("a", "a"), PASSING),
        (Host.crash, 0, ("a", "b"), CRITICAL),
        (Host.crash, 3600, ("", ""), CRITICAL),
    ],
)
@in_virtual_time
async def test_probe_result_is_restored_only_if_it_may_still_hold(
    host, end, down_s, boot_ids, status
):
    host.boot_id = boot_ids[0]
    await host.start().register_check(replace(HOURLY, status=WARNING, interval_s=1.0))
    await asyncio.sleep(SAVE_PAUSE_S + 2)
    await end(host)
    await asyncio.sleep(down_s)
    host.boot_id = boot_ids[1]
    host.start()
    assert host.statuses == {"c": status}


@pytest.mark.parametrize("end", [Host.stop, Host.crash])
@pytest.mark.parametrize("is_disk_full", [False, True])
@pytest.mark.parametrize(
    ("check_id", "boot_id", "status"),
    [
        ("container:web", "first boot", PASSING),
        ("container:web", "second boot", CRITICAL),
        ("service:web", "second boot", PASSING),
        ("container:heartbeat", "second boot", PASSING),
    ],
)
@in_virtual_time
async def test_reboot_discards_a_containers_health_but_not_an_applications_heartbeat(
    host, end, is_disk_full, check_id, boot_id, status
):
    await host.start().register_service(defined("web", Check={"CheckID": check_id, "TTL": "1h"}))
    await host.local.report(check_id, PASSING, "")
    host.disk.is_full = is_disk_full
    for _ in range(2):
        await end(host)
        host.boot_id = boot_id
        host.start()
        await settle()
        assert host.statuses == {check_id: status}


@pytest.mark.parametrize("boot_id", ["a", ""])
@pytest.mark.parametrize(("end", "probes"), [(Host.stop, 1), (Host.crash, 2)])
@in_virtual_time
async def test_restored_result_is_verified_at_once_only_after_a_crash(host, boot_id, end, probes):
    host.boot_id = boot_id
    host.start([], [HOURLY])
    await asyncio.sleep(SAVE_PAUSE_S + 1)
    await end(host)
    host.start([], [HOURLY])
    await settle()
    assert (host.statuses, host.probes) == ({"c": PASSING}, probes)


@in_virtual_time
async def test_result_restored_after_a_clean_stop_survives_a_later_crash(host):
    for end in (Host.stop, Host.crash):
        host.start([], [HOURLY])
        await asyncio.sleep(SAVE_PAUSE_S + 1)
        await end(host)
    await asyncio.sleep(3600)
    host.start([], [HOURLY])
    assert host.statuses == {"c": PASSING}


@in_virtual_time
async def test_initial_status_is_not_saved_as_a_result(host):
    host.start([], [replace(HOURLY, status=PASSING), ttl("silent")])
    await asyncio.sleep(SAVE_PAUSE_S + 1)
    assert (host.probes, host.saved.last_states) == (0, [])


@pytest.mark.parametrize(("definition", "status"), [(HOURLY, PASSING), (ttl_check(), CRITICAL)])
@in_virtual_time
async def test_configured_status_applies_again_after_an_outage_except_to_a_ttl(
    host, definition, status
):
    checks = [replace(definition, status=PASSING)]
    host.start([], checks)
    assert host.statuses == {"c": PASSING}
    await host.stop()
    await asyncio.sleep(3600)
    host.start([], checks)
    assert host.statuses == {"c": status}


@pytest.mark.parametrize(("ttl_s", "valid_s"), [(1.0, RESTART_S), (60.0, 60.0)])
@pytest.mark.parametrize(("margin_s", "status"), [(-1, PASSING), (1, CRITICAL)])
@in_virtual_time
async def test_heartbeat_lasts_for_its_ttl_or_at_least_for_a_restart(
    host, ttl_s, valid_s, margin_s, status
):
    await host.start([], [ttl_check(ttl_s)]).report("c", PASSING, "")
    await host.crash()
    await asyncio.sleep(valid_s + margin_s)
    host.start([], [ttl_check(ttl_s)])
    assert host.statuses == {"c": status}


@pytest.mark.parametrize("end", [Host.stop, Host.crash])
@pytest.mark.parametrize(("has_heartbeat", "left_s"), [(False, 10), (True, 30)])
@in_virtual_time
async def test_restarts_renew_a_ttl_only_once_per_heartbeat(host, end, has_heartbeat, left_s):
    async def restart():
        await end(host)
        await asyncio.sleep(20)
        host.start([], [ttl_check(30.0)])
        await settle()

    await host.start([], [ttl_check(30.0)]).report("c", PASSING, "well")
    await restart()
    if has_heartbeat:
        await host.local.report("c", PASSING, "well")
    await restart()
    await asyncio.sleep(left_s - 1)
    assert host.statuses == {"c": PASSING}
    await asyncio.sleep(2)
    assert host.checks["c"].output == "TTL expired (last output before timeout follows): well"


@in_virtual_time
async def test_status_change_is_saved_at_once_and_a_heartbeat_soon(host):
    def saved_output():
        return host.saved.last_states[0].output

    local = host.start([], [ttl("c")])
    for status, output in [(CRITICAL, "first"), (PASSING, "changed")]:
        await local.report("c", status, output)
        assert saved_output() == output
    await local.report("c", PASSING, "renewed")
    assert saved_output() == "changed"
    await asyncio.sleep(SAVE_PAUSE_S + 1)
    assert saved_output() == "renewed"


@in_virtual_time
async def test_removed_check_is_left_out_of_a_pending_write(host):
    local = host.start([], [check("removed"), check("kept")])
    await asyncio.sleep(2 * PROBE_S)
    await local.deregister_check("removed")
    await asyncio.sleep(SAVE_PAUSE_S)
    assert [state.check_id for state in host.saved.last_states] == ["kept"]


@in_virtual_time
async def test_result_of_a_check_that_is_no_longer_configured_is_deleted(host):
    await host.start([], [ttl("c")]).report("c", PASSING, "")
    await host.stop()
    host.start()
    await settle()
    assert host.saved.last_states == []


@in_virtual_time
async def test_failed_batch_postpones_the_others_without_losing_them(host, monkeypatch):
    monkeypatch.setattr(last_states, "SAVE_BATCH_SIZE", 1)
    host.disk.is_full = True
    host.start([], [replace(ttl(name), status=PASSING) for name in "abc"])
    await settle()
    assert host.disk.writes == 1
    host.disk.is_full = False
    await asyncio.sleep(SAVE_PAUSE_S + 1)
    assert {state.check_id for state in host.saved.last_states} == {"a", "b", "c"}
