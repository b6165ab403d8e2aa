"""Tests how long failures last, which are forgotten as starts, and which are listed."""

from math import inf

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import AFTER_CRASH
from svcmesh.catalog.history.change_log import Change, ChangeKind, ChangeLog
from svcmesh.catalog.history.failure_periods import FailurePeriods
from svcmesh.catalog.history.timelines import EXACT_MAX
from tests.support.memory import retained_bytes

PENDING = Change(
    0, ChangeKind.HEALTH, "n1", service_id="web", check_id="http", new="critical", is_new=False
)
STARTING = replace(PENDING, is_starting=True)
FAILED = replace(PENDING, old="passing", is_new=True)
OTHER_FAILED = replace(FAILED, check_id="tcp")
FOUND = replace(PENDING, was_present=True)
"""A failure that a sync has found."""
AWAY = Change(0, ChangeKind.AWAY, "n1")
LEFT = Change(0, ChangeKind.DEREGISTERED, "n1", service_id="web", has_failed=True, is_new=False)
REGISTERED = Change(0, ChangeKind.REGISTERED, "n1", service_id="web")
WITHDRAWN = replace(LEFT, has_failed=False)
PASSED, REMOVED = replace(PENDING, new="passing"), replace(PENDING, new="")


def at(seconds, change, **fields):
    return replace(change, at_utc=seconds, **fields)


def log_of(*changes):
    log = ChangeLog(started_utc=0)
    for change in changes:
        log.add(change)
    return log


@pytest.mark.parametrize(
    ("changes", "times"),
    [
        ([STARTING], [0]),
        ([STARTING, at(60, PASSED)], []),
        ([STARTING, at(61, PASSED)], [61, 0]),
        ([STARTING, at(5, PASSED, check_id="other")], [0]),
        ([STARTING, at(90, PASSED, began_utc=5, count=3)], []),
        ([STARTING, at(5, STARTING, text="refused")], [0]),
        ([STARTING, at(5, STARTING, text="refused"), at(200, PASSED)], [200, 0]),
        ([STARTING, at(600, AWAY, began_utc=60), at(600, PASSED)], []),
        ([STARTING, at(599, PASSED), at(600, AWAY, began_utc=60)], []),
        ([STARTING, at(600, AWAY, began_utc=61), at(600, PASSED)], [600, 0]),
        ([STARTING, at(600, AWAY, began_utc=5), at(601, PASSED)], [601, 0]),
        ([PENDING, at(5, PASSED)], []),
        ([FAILED, at(5, PASSED)], [5, 0]),
        ([FAILED, at(10, REMOVED), at(10, LEFT), at(12, STARTING), at(48, PASSED)], [48, 0]),
        ([FAILED, at(10, LEFT), at(10, REMOVED), at(12, STARTING), at(48, PASSED)], [48, 0]),
        ([FAILED, at(10, REMOVED), at(47, PENDING), at(48, PASSED)], [10, 0]),
        ([FAILED, at(9, REMOVED), at(9, LEFT), at(90, STARTING), at(95, PASSED)], [95, 90, 0]),
        ([FAILED, at(10, REMOVED), at(10, WITHDRAWN), at(12, STARTING), at(48, PASSED)], [0]),
        ([FAILED, at(10, WITHDRAWN), at(10, REMOVED)], [0]),
        ([FAILED, at(10, REMOVED), at(13, WITHDRAWN)], [10, 0]),
        ([at(0, FAILED, new="warning"), at(10, REMOVED)], [10, 0]),
        ([FAILED, at(1, OTHER_FAILED), at(5, REMOVED), at(5, WITHDRAWN)], [1, 0]),
        ([FAILED, at(5, PASSED), at(6, PASSED, is_new=False)], [5, 0]),
        ([at(0, FAILED, new="warning"), at(5, PASSED)], [0]),
        ([FAILED, OTHER_FAILED, at(2, PASSED, check_id="tcp"), at(5, REMOVED)], [5, 2, 0, 0]),
        ([FAILED, at(5, PASSED), at(6, PASSED, is_new=True)], [6, 5, 0]),
        ([at(90, PASSED, began_utc=5, count=3, out_s=7, is_new=True)], [90]),
        ([FOUND], []),
        ([FOUND, at(30, AWAY, began_utc=20)], []),
        ([at(29, FOUND), at(30, AWAY, began_utc=20)], [29]),
        ([at(0, PENDING, service_id="", check_id="serfHealth")], []),
    ],
)
def test_failure_is_listed_where_it_begins_and_ends_unless_it_was_a_short_start(changes, times):
    assert [one.at_utc for one in log_of(*changes).latest() if one.check_id] == times


@pytest.mark.parametrize(
    ("change", "now_utc", "is_listed"),
    [
        (STARTING, 60, False),
        (STARTING, 61, True),
        (PENDING, 1, True),
        (replace(STARTING, text="refused"), 1, True),
        (replace(STARTING, was_present=True, is_new=True), 1, True),
    ],
)
def test_latest_changes_omit_only_a_new_instance_that_may_still_start(change, now_utc, is_listed):
    assert any(log_of(change).latest(now_utc=now_utc)) is is_listed


def test_latest_changes_list_a_start_that_continues_a_failure_at_once():
    log = log_of(FAILED, at(9, REMOVED), at(9, LEFT), at(90, STARTING), at(95, PASSED))
    assert [one.at_utc for one in log.latest(now_utc=96)] == [95, 90, 0]


@pytest.mark.parametrize(
    ("maintenance", "successor"),
    [
        ([], "early"),
        ([at(1, PENDING, service_id="", check_id="_node_maintenance")], "late"),
        ([at(1, PENDING, service_id="early", check_id="_service_maintenance:early")], "late"),
    ],
)
def test_starting_instance_is_no_successor_while_it_is_in_maintenance(maintenance, successor):
    registered = at(9, REGISTERED, service_id="late")
    early, lost = at(2, STARTING, service_id="early"), at(9, LEFT, leaves_none=True)
    log = log_of(FAILED, *maintenance, early, lost, registered)
    assert log.failure_periods.successions.by_origin() == {("n1", "web"): [("n1", successor)]}


def test_flapping_check_keeps_its_total_in_few_periods_until_its_entries_expire():
    pairs = ((at(10 * n, FAILED), at(10 * n + 3, PASSED)) for n in range(2000))
    log = log_of(*(change for pair in pairs for change in pair))
    assert len(log.failure_periods.timelines.of(("n1", "web"))) <= 3 * EXACT_MAX
    assert log.failure_periods.critical_s(FAILED, 0, 20_000) == 6000
    log.settle(through=log.last_number, now_utc=100_000, age_s_max=1)
    assert [*log.failure_periods.timelines.instance_keys()] == []


def test_two_checks_that_flap_in_turn_both_keep_few_periods():
    steps = [(n, check_id) for n in range(1000) for check_id in ("http", "tcp")]
    pairs = ((at(n, FAILED, check_id=one), at(n + 0.5, PASSED, check_id=one)) for n, one in steps)
    log = log_of(*(change for pair in pairs for change in pair))
    assert len(log.failure_periods.timelines.of(("n1", "web"))) <= 4 * EXACT_MAX


def spans(log, service_id="web"):
    periods = log.failure_periods.timelines.of(("n1", service_id))
    return [(one.began_utc, one.ended_utc) for one in periods]


def tally(seconds, instances):
    return Change(seconds, ChangeKind.TALLY, "", new=instances, is_new=False)


LOST = FAILED, at(10, REMOVED), at(10, LEFT)
LOST_LAST = FAILED, at(10, REMOVED), at(10, LEFT, leaves_none=True)
CRASHED = replace(LEFT, text=f"{AFTER_CRASH} exit code 1")
MAINTENANCE = replace(FAILED, check_id="_service_maintenance:web", old="")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        # The instance returns, or a successor is registered.
        ([*LOST, at(70, REGISTERED)], [(0, 70)]),
        ([*LOST, at(71, REGISTERED)], [(0, 10)]),
        ([*LOST, at(20, REGISTERED, service="db")], [(0, 10)]),
        ([*LOST, at(20, STARTING), at(25, PASSED)], [(0, 25)]),
        ([*LOST, at(20, STARTING, service="db")], [(0, 10), (20, inf)]),
        ([*LOST, at(20, FAILED)], [(0, 10), (20, inf)]),
        ([*LOST, at(20, PENDING, new="warning"), at(30, REGISTERED)], [(0, 10), (20, inf)]),
        ([*LOST, at(20, PASSED), at(30, REGISTERED)], [(0, 10)]),
        ([*LOST, at(20, MAINTENANCE, new="passing"), at(30, REGISTERED)], [(0, 30)]),
        ([at(0, FAILED, new="warning"), *LOST[1:], at(20, REGISTERED)], [(0, 10)]),
        ([FAILED, at(10, PASSED), at(10, LEFT), at(20, REGISTERED)], [(0, 10)]),
        ([FAILED, at(10, LEFT), at(10, PASSED), at(20, REGISTERED)], [(0, 10)]),
        # Another instance is removed between this one and its check.
        ([FAILED, at(10, LEFT), at(10, LEFT, service_id="db"), at(10, REMOVED), at(20, REGISTERED)],
         [(0, 20)]),
        # An instance that has never answered is not succeeded by one that was already starting.
        ([FAILED, at(2, STARTING, service_id="early"), at(10, REMOVED),
          at(10, LEFT, leaves_none=True, has_answered=False), at(15, REGISTERED, service_id="new")],
         [(0, 15)]),
        # Only an inventory shows the successor.
        ([*LOST, tally(11, ""), tally(200, "1")], [(0, 200)]),
        ([*LOST, tally(11, ""), tally(200, "")], [(0, 10)]),
        ([*LOST_LAST, tally(20, "1")], [(0, 10)]),
        # A successor continues only the failure that the latest removal ended.
        ([*LOST, at(80, OTHER_FAILED), at(90, REMOVED, check_id="tcp"),
          at(90, LEFT, leaves_none=True), at(95, REGISTERED, service_id="new")],
         [(0, 10), (80, 95)]),
        # A crash is a failure even if no check has failed, and ends all but maintenance.
        ([at(10, CRASHED), at(20, REGISTERED)], [(10, 20)]),
        ([MAINTENANCE, at(10, CRASHED)], [(0, inf), (10, 10)]),
        ([FAILED, at(5, PASSED), at(10, CRASHED)], [(0, 5), (10, 10)]),
        # A pending check that fails is no start. An ended failure stays as it is.
        ([PENDING, at(5, FAILED), at(9, PASSED)], [(0, 9)]),
        ([FAILED, at(5, PASSED), at(9, REMOVED)], [(0, 5)]),
        # A merged entry from the file has only a total.
        ([at(90, PASSED, began_utc=5, count=4, out_s=7)], [(5, 12)]),
        # A sync forgets a short start, but not the other check's failure.
        ([STARTING, OTHER_FAILED, at(599, PASSED), at(600, AWAY, began_utc=60)], [(0, inf)]),
    ],
)  # fmt: skip
def test_failure_lasts_until_its_instance_recovers_or_is_replaced(changes, expected):
    assert spans(log_of(*changes)) == expected


@pytest.mark.parametrize(
    ("leaves_none", "has_answered", "expected"),
    [(True, True, [(2, 20)]), (False, True, []), (True, False, [])],
)
def test_earlier_start_counts_if_it_succeeds_a_lost_instance(leaves_none, has_answered, expected):
    lost = at(9, LEFT, leaves_none=leaves_none, has_answered=has_answered)
    early = at(2, STARTING, service_id="early"), at(20, PASSED, service_id="early")
    assert spans(log_of(FAILED, early[0], lost, early[1]), "early") == expected


@pytest.mark.parametrize(
    ("other", "expected"),
    [(OTHER_FAILED, [(45, 55)]), (MAINTENANCE, []), (replace(OTHER_FAILED, new="warning"), [])],
)
def test_instance_has_not_recovered_while_another_check_is_critical(other, expected):
    returned = at(20, REGISTERED), at(20, STARTING), at(20, other), at(30, PASSED)
    lost_again = at(40, LEFT, leaves_none=True, has_answered=False)
    steps = (45, REGISTERED), (45, STARTING), (55, PASSED)
    successor = (at(*step, service_id="new") for step in steps)
    assert spans(log_of(*LOST, *returned, lost_again, *successor), "new") == expected


@pytest.mark.parametrize("change", [PASSED, FAILED])
def test_instance_whose_start_has_ended_is_no_successor(change):
    early = at(2, STARTING, service_id="early"), at(70, change, service_id="early")
    log = log_of(FAILED, *early, at(80, LEFT, leaves_none=True))
    assert log.failure_periods.successions.by_origin() == {}


def test_warning_is_not_counted_as_critical():
    log = log_of(at(0, FAILED, new="warning"), at(10, FAILED), at(15, PASSED))
    assert log.failure_periods.critical_s(FAILED, 0, 100) == 5


def test_expiry_forgets_only_the_earlier_periods_restarts_and_successions():
    def incident(start_s, name):
        changes = *LOST_LAST, at(20, REGISTERED, service_id=f"{name}2"), at(30, AWAY, began_utc=25)
        for one in changes:
            service_id = name if one.service_id == "web" else one.service_id
            yield at(start_s + one.at_utc, one, service_id=service_id)

    log = log_of(*incident(0, "old"), *incident(1000, "new"))
    log.failure_periods.forget(500)
    assert (spans(log, "old"), spans(log, "new")) == ([], [(1000, 1020)])
    assert [one.at_utc for one in log.failure_periods.away] == [1030]
    assert log.failure_periods.successions.by_origin() == {("n1", "new"): [("n1", "new2")]}


@pytest.mark.parametrize(
    ("changes", "expires"), [((STARTING, PASSED, WITHDRAWN), True), ((WITHDRAWN,), False)]
)
def test_expired_starts_and_earlier_removals_retain_no_memory(changes, expires):
    periods = FailurePeriods()

    def churn(number):
        names = {"service": f"s{number}", "service_id": f"s{number}"}
        for change in changes:
            periods.add(number, at(10 * number, change, **names))
        if expires and number % 100 == 99:
            periods.forget(10 * number)

    assert retained_bytes(churn, warm_up=100, count=500) < 20
