"""Which entries of the change log are merged, and what a merged entry keeps."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import (
    HOUR_S,
    Change,
    ChangeKind,
    can_merge,
    merged,
    subject_of,
)

ENTRY = Change(10.0, ChangeKind.HEALTH, "N1", service="Web")


@pytest.mark.parametrize(
    ("fields", "subject"),
    [
        ({}, ("n1", "n", "")),
        ({"node_id": "id", "service_id": "x"}, ("id", "s", "x")),
        ({"service_id": "x", "check_id": "y"}, ("n1", "c", "y")),
        ({"what": ChangeKind.TALLY}, ("N1", "t", "web")),
        ({"what": ChangeKind.AWAY}, ("n1", "a", "10.0")),
        ({"what": ChangeKind.ROUTING, "service_id": "x"}, ("", "r", "x")),
        ({"what": ChangeKind.QUERY, "service_id": "x"}, ("", "q", "x")),
    ],
)
def test_each_kind_of_object_has_its_own_subject(fields, subject):
    assert subject_of(replace(ENTRY, **fields)) == subject


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"at_utc": HOUR_S - 1, "text": "other"}, True),
        ({"at_utc": HOUR_S}, False),
        ({"service": "db"}, False),
        ({"writer": "other"}, False),
        ({"writer": "other", "check_id": "c"}, True),
        ({"what": ChangeKind.QUERY}, True),
        ({"what": ChangeKind.QUERY, "text": "renamed"}, False),
    ],
)
def test_entries_merge_only_within_an_hour_and_for_the_same_readers_and_writer(fields, expected):
    assert can_merge(ENTRY, replace(ENTRY, **fields)) is expected


@pytest.mark.parametrize(
    ("failure", "recovery", "out_s"),
    [
        ({}, {"maintenance_utc": 12}, 5),
        ({"maintenance_utc": 1}, {}, 5),
        ({"maintenance_utc": 1}, {"maintenance_utc": 1}, 0),
        ({"maintenance_utc": 1}, {"served_id": "web"}, 0),
    ],
)
def test_maintenance_does_not_count_as_downtime(failure, recovery, out_s):
    earlier = replace(ENTRY, check_id="http", new="critical", **failure)
    assert merged(earlier, replace(ENTRY, **{"at_utc": 15} | recovery), 5).out_s == out_s


def test_merged_entry_keeps_what_either_entry_has():
    entries = replace(ENTRY, text="refused"), replace(ENTRY, is_new=False, has_answered=False)
    for result in merged(*entries), merged(*reversed(entries)):
        assert (result.text, result.is_new, result.has_answered) == ("refused", True, True)
