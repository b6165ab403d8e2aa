"""Whether a name has lost its instances to a failure or to a withdrawal."""

import pytest
from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.catalog.history.change_entries import Change, ChangeKind, Delay
from svcmesh.catalog.history.change_log import REPLICATION_S
from svcmesh.catalog.history.departures import TOGETHER_S
from tests.svcmesh.catalog.history.departures import added, log_with, removed

CRASH = removed(100, "1", has_failed=True)


@pytest.mark.parametrize(
    ("entries", "at_utc", "has_failed"),
    [
        ([CRASH, removed(100 + TOGETHER_S)], 100, True),
        ([CRASH, removed(101 + TOGETHER_S)], 101 + TOGETHER_S, False),
        ([CRASH, removed(101, has_failed=True)], 101, True),
        ([removed(100, "1"), removed(101)], 101, False),
        ([CRASH, added(101), removed(102)], 102, False),
        ([CRASH, removed(300, maintenance_utc=200)], 200, False),
        ([CRASH, added(200 - REPLICATION_S), removed(300, maintenance_utc=200)], 100, True),
        ([CRASH, added(199 - REPLICATION_S), removed(300, maintenance_utc=200)], 200, False),
        ([removed(100, "1"), added(250), removed(300, maintenance_utc=200)], 200, False),
    ],
)
def test_withdrawal_replaces_a_failure_only_if_its_instance_served_since(
    entries, at_utc, has_failed
):
    found = log_with(*entries).departure("WEB", None)
    assert (found.at_utc, found.has_failed) == (at_utc, has_failed)


def test_instance_that_loses_a_tag_leaves_only_the_tagged_name():
    log = log_with(replace(added(100), what=ChangeKind.REDEFINED, text="tags", lost_tags=("Blue",)))
    assert log.has_lost_tag("WEB", "BLUE")
    assert log.departure("WEB", "BLUE").has_failed is False
    assert log.departure("web", None) is log.departure("web", "green") is None


def test_mesh_name_has_the_later_departure_of_the_service_and_its_sidecar():
    log = log_with(CRASH, replace(removed(200), service="proxy", stands_for="web"))
    assert [log.departure(name, None).at_utc for name in ("web", CONNECT + "web")] == [100, 200]


@pytest.mark.parametrize("was_missed", [True, False])
def test_departure_is_unknown_after_an_unobserved_change(was_missed):
    tally = Change(200, ChangeKind.TALLY, "", service="Web", was_present=was_missed)
    log = log_with(CRASH, replace(tally, what=ChangeKind.HEALTH, was_present=True), tally)
    assert log.has_gap("WEB") is (log.departure("WEB", None) is None) is was_missed
    log.add(removed(300))
    assert log.departure("web", None).at_utc == 300
    log.note_gap("web")
    assert log.departure("web", None) is None


@pytest.mark.parametrize(("since_utc", "delay"), [(100, Delay.OUT_OF_CONTACT), (101, Delay.NONE)])
def test_departures_since_the_agent_was_cut_off_count_as_late(since_utc, delay):
    others = [replace(entry, service="db") for entry in (removed(102), added(103))]
    log = log_with(CRASH, *others)
    log.note_isolation(since_utc=since_utc)
    assert log.departure("web", None).delay is delay
    assert ([*log.of_service("db")], log.gap_began_utc) == ([others], since_utc)


@pytest.mark.parametrize(("delay", "known_utc"), [(Delay.FETCHED, 50), (Delay.OUT_OF_CONTACT, 0)])
def test_time_of_a_registration_counts_only_if_the_agent_was_in_contact(delay, known_utc):
    log = log_with(added(50, delay=delay), removed(100, delay=Delay.FETCHED))
    assert log.departure("web", None).registered_utc == known_utc
