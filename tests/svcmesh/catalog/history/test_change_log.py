from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_log import (
    CHANGES_MAX,
    DETAILED,
    SPARE,
    Change,
    ChangeKind,
    ChangeLog,
)
from svcmesh.catalog.history.departures import Departure
from svcmesh.catalog.records import (
    CheckRecord,
    Kind,
    MeshServiceRecord,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    OwnNode,
    RecordChanged,
    ViewChange,
)
from tests.support.builders import new_change_log
from tests.support.memory import retained_bytes

N1 = OwnNode(NodeId("id-1"))
WEB = ServiceRecord("web-1", "web", port=80)
PASSING = CheckRecord("c", "HTTP", "passing", service_id="web-1", service_name="web")
CRITICAL = replace(PASSING, status="critical", output="refused")
PENDING = replace(PASSING, status="critical")


def log_of(
    *changes: ViewChange, is_synced: bool = True, earlier: Iterable[Change] = ()
) -> ChangeLog:
    """Return a log in which n1 is bound and `changes` are applied one second apart."""
    log = new_change_log(started_utc=100.0)
    for entry in earlier:
        log.add(entry)
        log.began_utc = 1.0
    log.note(NodeBound(N1.node_id, "n1", is_alive=True), is_synced=False, now_utc=100.0)
    for number, change in enumerate(changes):
        log.note(change, is_synced=is_synced, now_utc=200.0 + number)
    return log


def reported(log: ChangeLog) -> list[str]:
    """Return the reportable changes as strings, oldest first."""
    return [
        " ".join(
            filter(
                None,
                (logged.what, logged.node, logged.service, logged.old, logged.new, logged.text),
            )
        )
        for logged in reversed(list(log.latest()))
    ]


def of_check(old: CheckRecord | None, new: CheckRecord | None) -> RecordChanged:
    return RecordChanged(N1, Kind.CHECK, "c", old, new)


# -- reported changes ---------------------------------------------------------------------------


def test_service_registration_update_and_deregistration_are_reported() -> None:
    log = log_of(
        RecordChanged(N1, Kind.SERVICE, "web-1", None, WEB),
        RecordChanged(N1, Kind.SERVICE, "web-1", WEB, replace(WEB, port=81, tags=("blue",))),
        RecordChanged(N1, Kind.SERVICE, "web-1", WEB, None),
    )
    assert reported(log) == [
        "registered n1 web",
        "redefined n1 web tags, port",
        "deregistered n1 web",
    ]


def test_changed_mesh_fields_are_named() -> None:
    native = MeshServiceRecord("web-1", "web", port=80, stands_for="web", is_native=True)
    proxy = MeshServiceRecord("web-1", "web", kind="connect-proxy", stands_for="db", proxy="{}")
    updates = [(WEB, native), (native, WEB), (proxy, replace(proxy, proxy='{"Mode": "direct"}'))]
    logs = [log_of(RecordChanged(N1, Kind.SERVICE, "web-1", old, new)) for old, new in updates]
    assert [reported(log) for log in logs] == [
        ["redefined n1 web mesh identity, connect native"],
        ["redefined n1 web mesh identity, connect native"],
        ["redefined n1 web proxy"],
    ]


def test_version_change_reports_old_and_new_versions() -> None:
    old, new = replace(WEB, meta={"version": "2.1.0"}), replace(WEB, meta={"version": "2.1.1"})
    log = log_of(RecordChanged(N1, Kind.SERVICE, "web-1", old, new))
    assert reported(log) == ["redefined n1 web 2.1.0 2.1.1 meta"]


def test_check_is_reported_only_when_its_status_changes() -> None:
    log = log_of(
        of_check(None, PASSING),
        of_check(PASSING, CRITICAL),
        of_check(CRITICAL, replace(CRITICAL, output="timeout")),
        of_check(CRITICAL, None),
    )
    assert reported(log) == ["health n1 web passing critical refused", "health n1 web critical"]


def test_check_that_has_not_run_is_not_reported() -> None:
    log = log_of(
        of_check(None, PENDING),
        of_check(PENDING, PASSING),
        of_check(PASSING, PENDING),
        of_check(PENDING, PASSING),
    )
    assert reported(log) == ["health n1 web passing critical", "health n1 web critical passing"]


def test_check_that_fails_its_first_run_is_reported() -> None:
    log = log_of(of_check(None, PENDING), of_check(PENDING, CRITICAL), of_check(CRITICAL, PASSING))
    assert reported(log) == ["health n1 web critical refused", "health n1 web critical passing"]


def test_the_end_of_a_maintenance_is_a_recovery() -> None:
    maintenance = CheckRecord("_node_maintenance", "Maintenance", "critical", notes="disk")
    log = log_of(
        RecordChanged(N1, Kind.CHECK, maintenance.id, None, maintenance),
        RecordChanged(N1, Kind.CHECK, maintenance.id, maintenance, None),
    )
    assert reported(log) == ["health n1 critical disk", "health n1 critical passing"]


def test_node_failure_recovery_leave_and_join_are_reported() -> None:
    log = log_of(
        NodeHealthChanged(N1.node_id, is_alive=False),
        NodeHealthChanged(N1.node_id, is_alive=True),
        NodeUnbound(N1.node_id),
        RecordChanged(N1, Kind.SERVICE, "web-1", WEB, None),
        NodeBound(N1.node_id, "n1", is_alive=True),
    )
    assert [logged.what for logged in log.latest()][::-1] == [
        "node failed", "node returned", "node left", "node joined",
    ]  # fmt: skip


def test_external_node_joins_and_leaves_with_its_record() -> None:
    db, record = ExternalNode("db"), NodeRecord("db", "10.0.0.9", "dc1")
    log = log_of(
        RecordChanged(db, Kind.NODE, "", None, record),
        RecordChanged(db, Kind.NODE, "", record, None),
    )
    assert reported(log) == ["node joined db", "node left db"]


def test_initial_sync_is_not_reported() -> None:
    changes = RecordChanged(N1, Kind.SERVICE, "web-1", None, WEB), of_check(None, CRITICAL)
    assert reported(log_of(*changes, is_synced=False)) == []


@pytest.mark.parametrize(("text", "has_failed"), [("", False), ("automatically", True)])
def test_deregistration_of_an_earlier_release_is_a_failure_if_it_has_a_reason(
    text, has_failed
) -> None:
    entry = Change(5.0, ChangeKind.DEREGISTERED, "n1", "id-1", "web", "web-1", text=text)
    assert log_of(earlier=[entry]).departure("WEB", None) == Departure(5.0, has_failed, 5.0)


# -- the history of a check -----------------------------------------------------------------------


def test_status_change_is_logged_with_the_check_output() -> None:
    (entry,) = log_of(of_check(PASSING, CRITICAL)).of(N1, "c")
    assert (entry.at_utc, entry.old, entry.new) == (200.0, "passing", "critical")
    assert (entry.text, entry.was_present) == ("refused", False)


def test_check_history_is_newest_first() -> None:
    found = log_of(of_check(PASSING, CRITICAL), of_check(CRITICAL, PASSING)).of(N1, "c")
    assert [entry.new for entry in found] == ["passing", "critical"]


def test_new_passing_check_is_not_logged() -> None:
    assert list(log_of(of_check(None, PASSING)).of(N1, "c")) == []
    assert len(list(log_of(of_check(None, CRITICAL)).of(N1, "c"))) == 1


def test_check_from_the_initial_sync_is_marked_as_preexisting() -> None:
    (entry,) = log_of(of_check(None, CRITICAL), is_synced=False).of(N1, "c")
    assert entry.was_present
    (entry,) = log_of(of_check(PASSING, CRITICAL), is_synced=False).of(N1, "c")
    assert not entry.was_present


def test_member_failures_are_logged_as_serf_health() -> None:
    log = log_of(
        NodeHealthChanged(N1.node_id, is_alive=False),
        NodeHealthChanged(N1.node_id, is_alive=True),
        NodeUnbound(N1.node_id),
    )
    assert [entry.new for entry in log.of(N1, "serfHealth")] == ["passing", "critical"]


def test_member_that_failed_before_the_sync_is_marked_as_preexisting() -> None:
    log = log_of(NodeBound(NodeId("id-2"), "n2", is_alive=False), is_synced=False)
    (entry,) = log.of(OwnNode(NodeId("id-2")), "serfHealth")
    assert (entry.new, entry.was_present) == ("critical", True)


def test_check_history_is_per_node() -> None:
    assert list(log_of(of_check(PASSING, CRITICAL)).of(ExternalNode("n1"), "c")) == []


# -- after a restart ------------------------------------------------------------------------------


def test_failure_time_is_preserved_across_a_restart() -> None:
    earlier = log_of(of_check(PASSING, CRITICAL)).latest()
    log = log_of(of_check(None, CRITICAL), is_synced=False, earlier=earlier)
    (entry,) = log.of(N1, "c")
    assert (entry.at_utc, entry.was_present) == (200.0, False)


def test_status_change_during_downtime_is_reported_as_preexisting() -> None:
    earlier = log_of(of_check(PASSING, CRITICAL), of_check(CRITICAL, PASSING)).latest()
    log = log_of(of_check(None, CRITICAL), is_synced=False, earlier=reversed(list(earlier)))
    latest = next(log.of(N1, "c"))
    assert (latest.old, latest.new, latest.was_present) == ("passing", "critical", True)
    assert len(reported(log)) == 3


def test_failing_check_without_history_is_reported_after_a_restart() -> None:
    log = log_of()
    log.began_utc = 1.0
    log.note(of_check(None, CRITICAL), is_synced=False, now_utc=300.0)
    assert reported(log) == ["health n1 web critical refused"]


# -- limits ---------------------------------------------------------------------------------------


def test_oldest_entries_are_evicted_and_since_utc_advances() -> None:
    log = log_of()
    assert log.since_utc == 100.0
    for number in range(CHANGES_MAX + SPARE + 1):
        change = RecordChanged(N1, Kind.SERVICE, str(number), None, WEB)
        log.note(change, is_synced=True, now_utc=1000.0 + number)
    assert len(log) == CHANGES_MAX + 1
    assert log.since_utc == 1000.0 + SPARE - 1


def test_flapping_check_does_not_evict_other_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    changes_max = 4000
    monkeypatch.setattr("svcmesh.catalog.history.change_log.CHANGES_MAX", changes_max)
    log = log_of(RecordChanged(N1, Kind.SERVICE, "web-1", None, WEB))
    start = 7200.0
    for number in range(2 * changes_max):
        change = of_check(PASSING, CRITICAL) if number % 2 == 0 else of_check(CRITICAL, PASSING)
        log.note(change, is_synced=True, now_utc=start + number)
        if number % 10 == 9:
            log.settle(through=2**63, now_utc=start + number, age_s_max=1e9)
    assert reported(log)[0] == "registered n1 web"
    found = list(log.of(N1, "c"))
    assert len(found) <= DETAILED + 2 * changes_max // 3600 + 2
    # Merging preserves the number of changes and the time spent critical.
    assert sum(logged.count for logged in found) == 2 * changes_max
    (whole, *_) = [logged for logged in found if logged.count == 3600]
    assert (whole.old, whole.new, whole.out_s) == ("passing", "passing", 1800.0)


def test_unpersisted_entries_are_not_merged() -> None:
    log = log_of(*[of_check(PASSING, CRITICAL), of_check(CRITICAL, PASSING)] * DETAILED)
    log.settle(through=0, now_utc=300.0, age_s_max=1e9)
    assert len(log) == 2 * DETAILED


def test_ongoing_failure_does_not_expire() -> None:
    log = log_of(of_check(CRITICAL, PASSING), of_check(PASSING, CRITICAL))
    log.settle(through=2, now_utc=9e9, age_s_max=10.0)
    assert [logged.at_utc for logged in log.of(N1, "c")] == [201.0]


def test_old_entries_expire() -> None:
    log = log_of(of_check(PASSING, CRITICAL), of_check(CRITICAL, PASSING))
    log.settle(through=2, now_utc=211.0, age_s_max=10.0)
    assert [logged.at_utc for logged in log.latest()] == [201.0]


def test_critical_check_that_arrives_ahead_of_its_instance_counts_as_starting() -> None:
    check = of_check(None, CRITICAL)
    instance = RecordChanged(N1, Kind.SERVICE, "web-1", None, WEB)
    assert not log_of(check).is_starting(N1, ["c"])
    assert log_of(check, instance).is_starting(N1, ["c"])


def test_removed_check_of_an_earlier_registration_does_not_make_a_removal_a_failure() -> None:
    added = RecordChanged(N1, Kind.SERVICE, "web-1", None, WEB)
    removed = RecordChanged(N1, Kind.SERVICE, "web-1", WEB, None)
    log = log_of(added, of_check(None, CRITICAL))
    log.note(of_check(CRITICAL, None), removed, added, removed, is_synced=True, now_utc=300.0)
    assert log.last(("id-1", "s", "web-1")).has_failed is False


def test_expired_entries_of_ever_new_services_retain_no_memory() -> None:
    log = log_of()

    def register_and_expire(number: int) -> None:
        name = f"web-{number}"
        change = RecordChanged(N1, Kind.SERVICE, name, None, ServiceRecord(name, name))
        log.note(change, is_synced=True, now_utc=200.0)
        log.settle(through=log.last_number, now_utc=300.0, age_s_max=1)

    assert retained_bytes(register_and_expire, warm_up=10, count=500) < 50
