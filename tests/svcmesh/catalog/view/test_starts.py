"""Tests which critical entries are excused as starts, and which are listed as failures."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.view.change_entries import Change, ChangeKind
from svcmesh.catalog.view.starts import judge_starts

UNRUN = Change(
    0, ChangeKind.HEALTH, "n1", service_id="web", check_id="http", new="critical", is_new=False
)
STARTING = replace(UNRUN, is_starting=True)
FOUND = replace(UNRUN, was_present=True)
"""A failure that a sync has found."""
AWAY = Change(0, ChangeKind.AWAY, "n1")
PASSED = replace(UNRUN, new="passing")
EXCUSED, UNLISTED, LISTED = (True, False), (False, False), (False, True)


def at(seconds, change, **fields):
    return replace(change, at_utc=seconds, **fields)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([STARTING], [LISTED]),
        ([STARTING, at(60, PASSED)], [EXCUSED]),
        ([STARTING, at(61, PASSED)], [LISTED]),
        ([STARTING, at(5, PASSED, check_id="other")], [LISTED]),
        ([STARTING, at(90, PASSED, began_utc=5, count=3)], [EXCUSED]),
        ([STARTING, at(90, UNRUN, began_utc=5, count=2, is_new=True)], [EXCUSED, LISTED]),
        ([STARTING, at(5, STARTING, text="refused")], [UNLISTED, LISTED]),
        ([at(0, STARTING, text="refused"), at(70, PASSED), at(80, STARTING)], [LISTED, LISTED]),
        ([STARTING, at(30, STARTING, text="refused"), at(80, PASSED)], [LISTED, EXCUSED]),
        ([STARTING, at(600, AWAY, began_utc=60), at(600, PASSED)], [EXCUSED]),
        ([STARTING, at(599, PASSED), at(600, AWAY, began_utc=60)], [EXCUSED]),
        ([STARTING, at(600, AWAY, began_utc=61), at(600, PASSED)], [LISTED]),
        ([STARTING, at(600, AWAY, began_utc=5), at(601, PASSED)], [LISTED]),
        ([STARTING, at(600, AWAY, began_utc=5)], [LISTED]),
        ([UNRUN], [LISTED]),
        ([UNRUN, at(5, PASSED)], [EXCUSED]),
        ([at(0, UNRUN, is_new=True), at(5, PASSED)], [LISTED]),
        ([FOUND], [UNLISTED]),
        ([FOUND, at(30, AWAY, began_utc=20)], [UNLISTED]),
        ([at(29, FOUND), at(30, AWAY, began_utc=20)], [LISTED]),
        ([at(0, UNRUN, service_id="", check_id="serfHealth")], [UNLISTED]),
        ([at(0, UNRUN, check_id="_service_maintenance:web"), at(5, PASSED)], [UNLISTED]),
    ],
)
def test_only_a_short_start_is_excused_and_a_long_one_is_listed_once(changes, expected):
    judged = reversed([*judge_starts(reversed(changes))])
    assert [(one.is_starting, one.is_new) for one in judged if one.new == "critical"] == expected


@pytest.mark.parametrize(
    ("change", "now_utc", "is_listed"),
    [(STARTING, 60, False), (STARTING, 61, True), (UNRUN, 1, True)],
)
def test_latest_changes_omit_only_a_new_instance_that_may_still_start(change, now_utc, is_listed):
    (judged,) = judge_starts([change], now_utc=now_utc)
    assert judged.is_new is is_listed
