import pytest

from svcmesh.catalog.records import (
    CheckRecord,
    Kind,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeHealthChanged,
)
from svcmesh.catalog.replica.changes import RecordChanged as Changed
from svcmesh.diagnostics.instances import CheckKind
from tests.svcmesh.diagnostics.world import N1, N2, World, check


@pytest.fixture
def world() -> World:
    world = World()
    world.put(N2, ServiceRecord("web-1", "web", port=80))
    return world


def test_healthy_instance_is_included_in_dns(world: World) -> None:
    found = world.explain("web-1")
    assert found.is_healthy
    assert (found.node, found.address, found.port) == ("n2", "10.0.0.2", 80)
    (member,) = found.checks
    assert (member.kind, member.status, member.since_utc) == (CheckKind.MEMBER, "passing", None)
    assert member.seen_by == "n1"


def test_failed_member_excludes_instance_from_the_time_of_failure(world: World) -> None:
    world.apply(NodeHealthChanged(N2.node_id, is_alive=False))
    found = world.explain("web-1")
    assert not found.is_healthy
    assert found.checks[0].kind is CheckKind.MEMBER
    assert found.checks[0].since_utc == world.now_utc - 1


CAUSES: dict[str, tuple[CheckRecord, CheckKind]] = {
    "service": (check("critical", output="refused"), CheckKind.SERVICE),
    "node": (check("critical", "disk", service_id="", output="full"), CheckKind.NODE),
    "maintenance of the service": (
        check("critical", "_service_maintenance:web-1", notes="why"),
        CheckKind.MAINTENANCE,
    ),
    "maintenance of the node": (
        check("critical", "_node_maintenance", service_id="", notes="why"),
        CheckKind.MAINTENANCE,
    ),
}


@pytest.mark.parametrize("cause", CAUSES)
def test_critical_check_excludes_instance_and_is_listed_first(world: World, cause: str) -> None:
    record, kind = CAUSES[cause]
    world.put(N2, record)
    found = world.explain("web-1")
    first, *others = found.checks
    assert not found.is_healthy
    assert (first.kind, first.id, first.excludes) == (kind, record.id, True)
    assert (first.seen_by, first.since_utc) == ("n2", world.now_utc - 1)
    assert first.output == (record.notes or record.output)
    assert not any(other.excludes for other in others)


@pytest.mark.parametrize(("only_passing", "is_healthy"), [(False, True), (True, False)])
def test_warning_excludes_instance_only_with_only_passing(
    only_passing: bool, is_healthy: bool
) -> None:
    world = World(only_passing=only_passing)
    world.put(N2, ServiceRecord("web-1", "web"))
    world.put(N2, check("warning"))
    assert world.explain("web-1").is_healthy is is_healthy


def test_explanation_uses_reloaded_only_passing(world: World) -> None:
    world.put(N2, ServiceRecord("web-1", "web"))
    world.put(N2, check("warning"))
    world.only_passing = True
    assert not world.explain("web-1").is_healthy


def test_recovered_check_has_recovery_time_and_history(world: World) -> None:
    bad, good = check("critical"), check("passing")
    world.put(N2, bad)
    world.put(N2, good, old=bad)
    (found,) = (one for one in world.explain("web-1").checks if one.kind is CheckKind.SERVICE)
    assert found.since_utc == world.now_utc - 1
    assert [entry.new for entry in found.history] == ["passing", "critical"]


def test_change_before_agent_start_has_no_timestamp(world: World) -> None:
    change = Changed(N2, Kind.CHECK, "service:web-1", None, check("critical"))
    world.view.apply(change)
    world.log.note(change, is_synced=False, now_utc=world.now_utc)
    assert world.explain("web-1").checks[0].since_utc is None
    assert world.explainer.remembers_since_utc == 100.0


def test_local_check_shows_latest_output(world: World) -> None:
    world.put(N1, ServiceRecord("own", "own"))
    world.put(N1, check("critical", "c", service_id="own", output="old"))
    world.own["c"] = check("critical", "c", service_id="own", output="new")
    assert world.explain("own").checks[0].output == "new"


def test_service_id_takes_precedence_over_service_name(world: World) -> None:
    world.put(N1, ServiceRecord("web", "shop"))
    assert [one.service_id for one in world.explain_all("web")] == ["web"]


def test_instance_with_the_default_id_does_not_hide_the_other_instances(world: World) -> None:
    world.put(N1, ServiceRecord("web", "web"))
    world.put(N2, check("critical"))
    assert [one.service_id for one in world.explain_all("web")] == ["web-1", "web"]


def test_service_name_explains_all_instances_excluded_first(
    world: World,
) -> None:
    world.put(N1, ServiceRecord("web-0", "web"))
    world.put(N2, check("critical"))
    found = world.explain_all("WEB")
    assert [one.service_id for one in found] == ["web-1", "web-0"]


def test_serf_check_of_external_node_is_a_node_check(world: World) -> None:
    owner = ExternalNode("ext")
    world.put(owner, NodeRecord("Ext", "10.9.9.9", "dc1"))
    world.put(owner, ServiceRecord("x", "x"))
    world.put(owner, check("critical", "serfHealth", service_id=""))
    found = world.explain("x")
    assert found.is_external
    assert found.checks[0].kind is CheckKind.NODE


def test_unknown_name_has_no_instances(world: World) -> None:
    assert world.explain_all("nothing") == []
