"""Matching saved results to checks after a restart or a crash."""

from asyncio import sleep
from itertools import permutations

import pytest
from msgspec.structs import replace

from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.persistence import last_state_plan
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.saved_results import source_digest
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.checked_service import DOWN, ROLE, TTL, UP, by_name, db, start
from tests.svcmesh.services.checks.tables import CRITICAL, PASSING
from tests.svcmesh.services.host import PROBE_S, defined

TOLERANT = DOWN | {"Name": "tolerant", "Status": "passing", "FailuresBeforeCritical": 100}
either_stop = pytest.mark.parametrize("stop", ["stop", "crash"])


@either_stop
@pytest.mark.parametrize(
    ("old", "new", "passing"),
    [
        *(([UP, DOWN, ROLE], new, ["role", "up"]) for new in permutations([UP, DOWN, ROLE])),
        ([UP], [UP, ROLE], ["up"]),
        ([DOWN, UP], [UP], ["up"]),
        ([UP, DOWN], [DOWN], []),
        ([DOWN, UP], [TTL, DOWN, UP], ["up"]),
        ([UP, UP], [DOWN, UP, UP], ["up", "up"]),
        ([UP, TTL], [UP, TTL, UP], ["up"]),
        ([UP], [UP | {"Interval": "1m", "Name": "renamed"}], ["renamed"]),
        ([UP], [UP | {"TCP": "db:3"}], []),
        ([UP], [ROLE], []),
        ([UP], [TTL], []),
        ([TOLERANT, DOWN], [TOLERANT, DOWN], ["tolerant"]),
        ([TOLERANT, DOWN, UP], [DOWN, UP], ["up"]),
        ([DOWN, TOLERANT, UP], [UP, DOWN], ["up"]),
        ([UP], [UP, UP], ["up"]),
    ],
)
@in_virtual_time
async def test_result_is_restored_only_for_the_same_probe(host, stop, old, new, passing):
    await start(host, *old)
    await getattr(host, stop)()
    table = host.start([db(*new)]).running.table
    states = [table[check_id] for check_id in table]
    assert sorted(one.definition.name for one in states if one.status is PASSING) == passing


@either_stop
@pytest.mark.parametrize(
    ("new", "statuses"),
    [
        ([TTL | {"TTL": "2m"}, TTL], [PASSING, CRITICAL]),
        ([DOWN, TTL], [CRITICAL, CRITICAL]),
    ],
)
@in_virtual_time
async def test_state_of_a_ttl_stays_with_its_id_and_goes_to_no_probe(host, stop, new, statuses):
    local = await start(host, TTL, DOWN)
    await local.report("service:db:1", PASSING, "")
    await getattr(host, stop)()
    host.start([db(*new)])
    assert [host.statuses["service:db:1"], host.statuses["service:db:2"]] == statuses


@either_stop
@in_virtual_time
async def test_status_that_an_edit_kept_is_not_restored_for_the_new_probe(host, stop):
    local = await start(host, UP)
    await local.reconfigure([db(TOLERANT | {"Status": "critical"})])
    await sleep(20)
    assert host.statuses == {"service:db": PASSING}
    await getattr(host, stop)()
    host.start([db(DOWN)])
    assert host.statuses == {"service:db": CRITICAL}


@either_stop
@in_virtual_time
async def test_result_of_an_edited_probe_is_restored(host, stop):
    local, edited = await start(host, UP), UP | {"TCP": "db:3"}
    await local.reconfigure([db(edited)])
    await sleep(20)
    await getattr(host, stop)()
    host.start([db(edited)])
    assert host.statuses == {"service:db": PASSING}


@in_virtual_time
async def test_file_that_overrides_a_registration_does_not_get_its_result(host):
    await host.start().register_service(db(UP))
    await sleep(20)
    await host.stop()
    host.start([db(DOWN)])
    assert host.statuses == {"service:db": CRITICAL}


@in_virtual_time
async def test_result_is_restored_for_a_check_whose_id_got_a_suffix(host):
    services = [defined(name, Check=UP | {"CheckID": "copied"}) for name in ("db", "web")]
    host.start(services)
    await sleep(20)
    await host.stop()
    host.start(services)
    assert host.statuses == {"copied": PASSING, "copied:web": PASSING}


@in_virtual_time
async def test_check_without_a_matching_result_runs_at_once(host):
    await start(host, UP)
    await host.stop()
    host.start([db(DOWN | {"Status": "passing", "Interval": "1h"})])
    await sleep(2 * PROBE_S)
    assert host.statuses == {"service:db": CRITICAL}


EDITED = TOLERANT | {"TCP": "db:9"}
OWN_ID = {"CheckID": "own"}


@pytest.mark.parametrize("stop", ["stop", "crash", "reboot"])
@pytest.mark.parametrize(
    ("old", "new", "status"),
    [
        ([DOWN], [db(EDITED)], CRITICAL),
        ([DOWN], [db(UP, EDITED)], CRITICAL),
        ([DOWN], [db(UP, TOLERANT)], CRITICAL),
        ([UP, DOWN], [db(EDITED)], CRITICAL),
        ([DOWN | OWN_ID], [db(EDITED | OWN_ID)], CRITICAL),
        ([DOWN], [db(TOLERANT | OWN_ID)], CRITICAL),
        ([DOWN], [db(EDITED | OWN_ID)], PASSING),
        ([DOWN | OWN_ID], [db(EDITED)], PASSING),
        ([DOWN | OWN_ID], [db(EDITED | {"CheckID": "new"})], PASSING),
        ([UP], [db(EDITED)], PASSING),
        ([DOWN], [db(EDITED, DOWN)], PASSING),
        ([DOWN], [defined("other", Check=EDITED)], PASSING),
        ([ROLE | {"TCP": DOWN["TCP"]}], [db(UP, EDITED)], PASSING),
    ],
)
@in_virtual_time
async def test_first_failure_counts_at_once_if_the_check_had_failed(host, stop, old, new, status):
    await start(host, *old)
    await (host.stop() if stop == "stop" else host.crash())
    if stop == "reboot":
        host.boot_id = "second boot"
    host.results[EDITED["TCP"]] = CRITICAL
    host.start(new)
    await sleep(2 * PROBE_S)
    assert dict(by_name(host))["tolerant"] == status


@in_virtual_time
async def test_check_that_passed_before_a_reboot_keeps_its_tolerance(host):
    await start(host, DOWN, EDITED)
    await host.stop()
    host.boot_id, host.results[EDITED["TCP"]] = "second boot", CRITICAL
    host.start([db(EDITED, UP)])
    await sleep(2 * PROBE_S)
    assert dict(by_name(host))["tolerant"] == PASSING


@in_virtual_time
async def test_renumbered_result_is_saved_only_under_its_new_id(host):
    await start(host, UP, TTL)
    await host.crash()
    host.start([db(TTL, UP)])
    await sleep(3)
    assert [state.check_id for state in host.saved.last_states] == ["service:db:2"]


@in_virtual_time
async def test_result_from_an_earlier_release_is_restored_by_its_id(host):
    await start(host, UP, DOWN)
    await host.stop()
    for state in host.saved.last_states:
        host.disk.commit(last_state_plan(state.check_id, replace(state, source_digest="")))
    host.start([db(UP, DOWN)])
    assert by_name(host) == [("down", CRITICAL), ("up", PASSING)]


def test_digest_is_the_same_in_every_release():
    class LaterHttpProbe(HttpProbe, frozen=True):
        added: str = ""

    for kind in (HttpProbe, LaterHttpProbe):
        check = CheckDefinition("id", "name", kind("http://db/", method="HEAD"), service_id="db")
        assert (
            source_digest(check)
            == "c8d0b62fe8d35beba7a9191c61a44ffa152f999a1247fb32453185bab5bf7287"
        )
