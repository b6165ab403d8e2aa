"""Lookups in the change log, before and after entries expire."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import Change, ChangeKind
from svcmesh.lib.loop.time_slicing import run_sliced
from tests.svcmesh.catalog.history.departures import added, log_with, removed
from tests.svcmesh.catalog.view.nodes import A


def health(at_utc, status, check_id="c", **fields):
    return Change(at_utc, ChangeKind.HEALTH, "a", "a", check_id=check_id, new=status, **fields)


def test_ranges_include_their_times_but_not_their_starting_number():
    log = log_with(*(entries := [added(at_utc) for at_utc in (10, 20, 30, 40)]))
    assert log.between(20, 30) == entries[1:3]
    assert log.after(3) == [(4, entries[3])]


async def test_former_instances_are_listed_newest_first():
    log = log_with(removed(10, "1"), removed(20, "2"), removed(30, "3"), added(40, "3"))
    assert await run_sliced(log.departures("WEB")) == [removed(20, "2"), removed(10, "1")]


def test_spelling_of_a_service_comes_from_its_instances_or_the_inventory():
    log = log_with(added(10), Change(20, ChangeKind.TALLY, "", service="Db"))
    assert [log.spelling_of(name) for name in ("WEB", "DB", "api")] == ["Web", "Db", ""]


def test_service_is_forgotten_with_its_last_entry():
    renamed = replace(added(40), service="api")
    entries = added(10, "1", new="v1.0"), added(20), removed(30)
    log = log_with(*entries, renamed)
    for evicted_utc, remaining in [(10, [[*entries[1:]]]), (20, [[entries[2]]]), (30, [])]:
        log.settle(through=0, now_utc=evicted_utc + 10, age_s_max=0)
        assert ([*log.of_service("WEB")], log.whole_since_utc) == (remaining, evicted_utc)
    assert [*log.of_service("api")] == [[renamed]]


def test_last_write_of_a_policy_or_query_is_known():
    policy = Change(10, ChangeKind.ROUTING, "", service_id="web")
    log = log_with(policy, Change(20, ChangeKind.QUERY, "", service_id="ab"))
    assert [log.policy_written_utc(name) for name in ("web", "db")] == [10, 0]
    assert [log.query_written_utc(id_) for id_ in ("ab-cd", "ef-cd")] == [20, 0]
    assert [*log.policy_changes] == [policy]


def test_only_a_removal_after_a_failure_counts_as_a_crash():
    crash = removed(10, has_failed=True)
    assert log_with(crash, added(20)).last_crash(A, "2") == crash
    for earlier in [], [removed(10)], [replace(crash, what=ChangeKind.REDEFINED)]:
        assert log_with(*earlier, added(20)).last_crash(A, "2") is None


@pytest.mark.parametrize(
    ("entries", "since_utc"),
    [
        ([health(10, "critical"), health(20, "passing")], 10),
        ([health(10, "critical", was_present=True, maintenance_utc=5)], 5),
        ([health(10, "critical", was_present=True)], 0),
        ([], 0),
    ],
)
def test_maintenance_began_at_the_earliest_possible_time(entries, since_utc):
    log = log_with(*entries, health(30, "critical", "later"))
    assert log.maintenance_since(A, ["c", "later"]) == since_utc


@pytest.mark.parametrize(
    ("fields", "flapping"),
    [
        ({}, [("a", "", "c")]),
        ({"node": "DB", "node_id": ""}, [("", "db", "c")]),
        ({"old": ""}, []),
        ({"check_id": ""}, []),
        ({"check_id": "_node_maintenance"}, []),
        ({"was_present": True}, []),
        ({"maintenance_utc": 0}, []),
    ],
)
def test_only_observed_and_unplanned_status_changes_count_as_flapping(fields, flapping):
    entry = replace(health(10, "critical", old="passing"), **fields)
    log = log_with(*[entry] * 4)
    assert [*log.unsteady.flapping(now_utc=10)] == flapping
    log.add(replace(entry, new="", maintenance_utc=0))
    assert not log.unsteady.flapping(now_utc=10)
