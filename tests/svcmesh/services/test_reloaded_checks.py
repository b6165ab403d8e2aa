"""What a reload does to checks that are unchanged or only renumbered."""

from asyncio import sleep
from itertools import permutations

import pytest

from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checked_service import DOWN, ROLE, TTL, UP, by_name, db, start
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING
from tests.svcmesh.services.host import PROBE_S, settle
from tests.svcmesh.services.world import ttl


@pytest.mark.parametrize(
    ("apply", "status"),
    [
        (lambda local: local.reconfigure([db(TTL)]), CRITICAL),
        (lambda local: local.reconfigure([db(TTL, Tags=["v2"])]), CRITICAL),
        (lambda local: local.reconfigure([db(TTL | {"TTL": "59s"})]), PASSING),
        (lambda local: local.register_service(db(TTL)), PASSING),
    ],
    ids=["unchanged", "changed service", "changed check", "registration"],
)
@in_virtual_time
async def test_ttl_restarts_only_with_a_new_definition_or_a_registration(host, apply, status):
    local = await start(host, TTL)
    await local.report("service:db", PASSING, "")
    await sleep(40)
    await apply(local)
    assert host.checks["service:db"].service_tags == host.services["db"].tags
    await sleep(21)
    assert host.statuses == {"service:db": status}


@in_virtual_time
async def test_reload_is_no_heartbeat_for_standalone_checks(host):
    files = [db(TTL)], [ttl("service:db", "db"), ttl("node")]
    local = host.start(*files)
    for check_id in host.checks:
        await local.report(check_id, PASSING, "")
    await sleep(40)
    await local.reconfigure(*files)
    await sleep(21)
    assert host.statuses == {"service:db": CRITICAL, "node": CRITICAL}


@pytest.mark.parametrize("added", [[], [UP]])
@in_virtual_time
async def test_reload_does_not_postpone_a_deregistration(host, added):
    expiring = DOWN | {"DeregisterCriticalServiceAfter": "1m"}
    local = await start(host, expiring)
    await local.reconfigure([db(*added, expiring)])
    await sleep(41)
    assert host.services == host.checks == {}


@pytest.mark.parametrize("checks", [*permutations([UP, DOWN, ROLE])])
@in_virtual_time
async def test_reordered_checks_keep_their_results_at_every_step(host, checks, monkeypatch):
    def put_and_verify(record):
        put(record)
        assert CRITICAL in host.statuses.values()
        assert host.services["db"].tags == ("primary",)

    local = await start(host, UP, DOWN, ROLE)
    before, put = by_name(host), host.catalog.put_own
    monkeypatch.setattr(host.catalog, "put_own", put_and_verify)
    await local.reconfigure([db(*checks)])
    assert by_name(host) == before
    assert host.checks["service:db:1"].name == checks[0]["Name"]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([UP], [UP, ROLE], [("role", PASSING), ("up", PASSING)]),
        ([DOWN, UP], [UP], [("up", PASSING)]),
        ([DOWN, UP, ROLE], [UP, ROLE], [("role", PASSING), ("up", PASSING)]),
        ([UP, UP], [DOWN, UP, UP], [("down", CRITICAL), ("up", PASSING), ("up", PASSING)]),
        ([UP, ROLE], [TTL, UP], [("ttl", CRITICAL), ("up", PASSING)]),
        ([UP], [UP | {"TCP": "db:3"}, ROLE], [("role", PASSING), ("up", CRITICAL)]),
        (
            [{"Name": "alias", "AliasNode": "Node"}, UP],
            [UP, TTL],
            [("ttl", CRITICAL), ("up", PASSING)],
        ),
    ],
)
@in_virtual_time
async def test_status_follows_its_check_and_survives_a_crash(host, old, new, expected):
    local = await start(host, *old)
    await local.reconfigure([db(*new)])
    assert by_name(host) == expected
    await sleep(3)
    await host.crash()
    host.start([db(*new)])
    assert by_name(host) == expected


@pytest.mark.parametrize("wait_s", [0, PROBE_S / 2])
@in_virtual_time
async def test_renumbering_does_not_lose_a_pending_first_run(host, wait_s):
    hourly = {"TCP": "db:1", "Interval": "1h"}
    local = host.start([db(hourly)])
    if wait_s:
        await sleep(wait_s)
    await local.reconfigure([db(TTL, hourly)])
    await sleep(2 * PROBE_S)
    assert host.statuses["service:db:2"] == PASSING


@in_virtual_time
async def test_renumbered_check_keeps_running(host):
    local = await start(host, DOWN)
    await local.reconfigure([db(TTL, DOWN)])
    host.results.clear()
    await sleep(6)
    assert host.statuses["service:db:2"] == PASSING


@in_virtual_time
async def test_state_of_a_ttl_stays_with_its_id(host):
    other = TTL | {"Name": "other"}
    local = await start(host, TTL, other)
    await local.report("service:db:1", PASSING, "")
    await local.reconfigure([db(other, TTL)])
    assert host.statuses == {"service:db:1": PASSING, "service:db:2": CRITICAL}


@in_virtual_time
async def test_check_from_the_api_is_not_renumbered(host):
    local = host.start()
    await local.register_service(db(UP | {"CheckID": "registered"}))
    await local.reconfigure([db(UP)])
    await settle()
    assert host.checks.keys() == {"registered", "service:db"}


@in_virtual_time
async def test_added_copy_does_not_take_the_status_of_an_unchanged_check(host):
    local = await start(host, UP, TTL)
    await local.reconfigure([db(UP, TTL, UP)])
    assert (host.statuses["service:db:1"], host.statuses["service:db:3"]) == (PASSING, CRITICAL)


@in_virtual_time
async def test_renumbered_alias_still_follows_its_target(host):
    alias = {"AliasNode": "Node"}
    local = await start(host, alias)
    await local.reconfigure([db(alias, ROLE)])
    assert host.statuses["service:db:1"] == PASSING
    await local.register_check(ttl("disk"))
    await settle()
    assert host.statuses["service:db:1"] == CRITICAL
