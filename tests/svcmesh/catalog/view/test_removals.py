"""The reason for a removal, and which of several agents' observations counts."""

from types import SimpleNamespace

import pytest

from svcmesh.catalog.records import CheckRecord, Kind, ServiceRecord
from svcmesh.catalog.replica.changes import NodeHealthChanged, RecordChanged, RecordsFetched
from svcmesh.catalog.view.change_entries import Delay
from svcmesh.catalog.view.departures import Departure
from svcmesh.catalog.view.interruptions import ON_TIME, Arrival, Interruptions
from svcmesh.diagnostics.lookups.demand import best_departure
from svcmesh.services.checks.maintenance import maintenance_id
from tests.svcmesh.catalog.view.test_change_log import N1, log_of

NONE, FETCHED, LATE = Delay
WEB = ServiceRecord("a", "web")
REGISTERED = RecordChanged(N1, Kind.SERVICE, "a", None, WEB)
DOWN = NodeHealthChanged(N1.node_id, is_alive=False)


def critical(check_id):
    check = CheckRecord(check_id, "check", "critical", output="no", service_id="a")
    return RecordChanged(N1, Kind.CHECK, check_id, None, check)


DRAINED = critical(maintenance_id("a"))


@pytest.mark.parametrize(
    ("before", "tombstone", "arrival", "expected"),
    [
        ([DRAINED], {"failure": "after a crash"}, ON_TIME, (True, NONE)),
        ([critical("http")], {"failure": ""}, Arrival(FETCHED), (False, FETCHED)),
        ([critical("http")], {}, ON_TIME, (True, NONE)),
        ([DOWN], {"failure": ""}, Arrival(FETCHED), (True, LATE)),
        ([], {"failure": ""}, Arrival(FETCHED, {N1.node_id}), (True, LATE)),
        ([], {"failure": ""}, Arrival(NONE, {N1.node_id}), (False, NONE)),
        ([], {"is_purged": True}, Arrival(FETCHED), (True, LATE)),
        ([DRAINED], {"is_purged": True}, Arrival(FETCHED), (False, LATE)),
    ],
)
def test_removal_is_classified_by_its_tombstone_and_arrival(before, tombstone, arrival, expected):
    log = log_of(REGISTERED, *before)
    removal = RecordChanged(N1, Kind.SERVICE, "a", WEB, None, **tombstone)
    log.note(removal, is_synced=True, now_utc=300.0, arrival=arrival)
    found = log.departure("web", None)
    assert (found.has_failed, found.delay) == expected
    assert found.registered_utc == (200.0 if found.delay else 0.0)


def test_changes_count_as_late_for_a_minute_after_a_pause():
    subject = Interruptions()
    delays = [
        subject.arrival([RecordsFetched()], is_relayed=False, now=at, now_utc=at).delay
        for at in (0, 9, *range(20, 81, 10))
    ]
    assert delays == [FETCHED] * 2 + [LATE] * 6 + [FETCHED]


@pytest.mark.parametrize("is_late_one_own", [False, True])
@pytest.mark.parametrize(
    ("withdrawal", "asked_utc", "has_failed"),
    [
        (Departure(100, False), 200, False),
        (Departure(100, False, delay=FETCHED), 200, False),
        (Departure(100, False, delay=LATE), 200, True),
        pytest.param(Departure(100, False), 199, True, id="old row"),
        pytest.param(Departure(49, False), 200, True, id="earlier instance"),
        pytest.param(Departure(0, False, 200), 200, True, id="only maintenance"),
    ],
)
def test_only_a_current_witness_outranks_a_late_failure(
    is_late_one_own, withdrawal, asked_utc, has_failed
):
    late = Departure(200, True, delay=LATE, registered_utc=50)
    rows = [SimpleNamespace(departure=withdrawal, last_utc=asked_utc)]
    if not is_late_one_own:
        rows.append(SimpleNamespace(departure=late, last_utc=200))
    assert best_departure(late if is_late_one_own else None, rows).has_failed is has_failed
