"""Tests which critical entries are forgotten as starts, and which are listed as failures."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_log import Change, ChangeKind, ChangeLog
from svcmesh.catalog.history.timelines import EXACT_MAX

PENDING = Change(
    0, ChangeKind.HEALTH, "n1", service_id="web", check_id="http", new="critical", is_new=False
)
STARTING = replace(PENDING, is_starting=True)
FAILED = replace(PENDING, old="passing", is_new=True)
FOUND = replace(PENDING, was_present=True)
"""A failure that a sync has found."""
AWAY = Change(0, ChangeKind.AWAY, "n1")
LEFT = Change(0, ChangeKind.DEREGISTERED, "n1", service_id="web", has_failed=True, is_new=False)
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
    [(STARTING, 60, False), (STARTING, 61, True), (PENDING, 1, True)],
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
    registered = Change(9, ChangeKind.REGISTERED, "n1", service_id="late")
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
