from pathlib import Path

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.rollback import ReplayRequest, changes_since, without_blockers
from svcmesh.services.checks.maintenance import maintenance_check
from svcmesh.services.definitions.checks import Maintenance
from svcmesh.services.definitions.services import parse_service_definition, sidecar_of
from svcmesh.services.persistence import LastState, PersistedState
from tests.svcmesh.migration.host.recorded import write_consul_dir


@pytest.fixture
def consul(tmp_path: Path) -> ConsulState:
    return read_consul_dir(write_consul_dir(tmp_path))


def changes(consul: ConsulState, kept: PersistedState) -> list[ReplayRequest]:
    return [*changes_since(consul, kept, now_utc=1000.0)]


def test_no_requests_if_nothing_changed(consul: ConsulState) -> None:
    assert changes(consul, PersistedState(consul.services, consul.checks)) == []


def test_empty_tags_and_meta_that_an_earlier_release_dropped_are_not_a_change() -> None:
    given, dropped = (
        parse_service_definition({"Name": "web"} | fields, where="", strict=True)
        for fields in ({"Tags": [], "Meta": {}}, {})
    )
    for saved in given, dropped:
        assert changes(ConsulState("", (given,)), PersistedState((saved,), ())) == []


def test_removed_service_needs_no_separate_check_deregistration(consul: ConsulState) -> None:
    node = [one for one in consul.checks if not one.service_id]
    assert changes(consul, PersistedState((), node)) == [
        ReplayRequest("service/deregister/worker-7")
    ]


def test_new_service_is_registered_with_its_checks_and_states(consul: ConsulState) -> None:
    (worker,) = consul.services
    new = replace(worker, record=replace(worker.record, id="a/b", name="late"))
    web = next(one for one in consul.checks if one.id == "web")
    web = replace(web, id="web-2", service_id="a/b")
    state = LastState("web-2", HealthStatus.PASSING, "", 0.0, "boot")
    kept = PersistedState((worker, new), (*consul.checks, web), (state,))
    (request,) = changes(consul, kept)
    assert request.path == "service/register"
    assert request.body is not None
    assert (request.body["ID"], request.body["Name"]) == ("a/b", "late")
    (check,) = request.body["Checks"]
    assert (check["CheckID"], check["Status"], check["Interval"]) == ("web-2", "passing", "2s")


def test_a_new_service_and_its_sidecar_are_one_registration(consul: ConsulState) -> None:
    body = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
    web = parse_service_definition(body, where="", strict=True)
    sidecar = sidecar_of(web, port=21000)
    assert sidecar is not None
    kept = PersistedState((*consul.services, sidecar, web), (*consul.checks, *sidecar.checks))
    (request,) = changes(consul, kept)
    assert request.body is not None
    assert request.body["ID"] == "web"
    nested = request.body["Connect"]["SidecarService"]
    assert (nested["Port"], len(nested["Checks"]), "ID" in nested) == (21000, 2, False)
    # The sidecar is removed together with its service.
    before = replace(consul, services=(*consul.services, sidecar, web))
    assert changes(before, PersistedState(consul.services, consul.checks)) == [
        ReplayRequest("service/deregister/web")
    ]


def test_a_changed_check_is_registered_again_and_a_removed_one_is_removed(
    consul: ConsulState,
) -> None:
    ttl, web, *maintenance = consul.checks
    kept = PersistedState(consul.services, (replace(web, interval_s=9.0), *maintenance))
    removed, changed = changes(consul, kept)
    assert removed == ReplayRequest("check/deregister/service%3Aworker-7")
    assert changed.path == "check/register"
    assert changed.body is not None
    assert (changed.body["ServiceID"], changed.body["Interval"]) == ("worker-7", "9s")
    assert ttl.id == "service:worker-7"


def test_maintenance_changes_use_the_maintenance_endpoints(consul: ConsulState) -> None:
    ttl, web, of_service, _ = consul.checks
    begun = changes(
        ConsulState("", consul.services), PersistedState(consul.services, (of_service,))
    )
    assert begun == [
        ReplayRequest("service/maintenance/worker-7", query=(("enable", "true"), ("reason", "why")))
    ]
    ended = changes(
        consul, PersistedState(consul.services, (ttl, web, maintenance_check("", "why")))
    )
    assert [(one.path, one.query[0]) for one in ended] == [
        ("service/maintenance/worker-7", ("enable", "false"))
    ]


def test_passing_check_is_registered_with_its_status(consul: ConsulState) -> None:
    critical, passing = (
        PersistedState(consul.services, consul.checks, (LastState("web", status, "", 0.0, "boot"),))
        for status in (HealthStatus.CRITICAL, HealthStatus.PASSING)
    )
    assert changes(consul, critical) == []
    (request,) = changes(consul, passing)
    assert (request.path, request.is_needed) == ("check/register", False)
    assert request.body is not None
    assert (request.body["ID"], request.body["Status"]) == ("web", "passing")


def test_unexpired_ttl_states_are_replayed(consul: ConsulState) -> None:
    states = [
        LastState("service:worker-7", HealthStatus.WARNING, "slow", 1001.0),
        LastState("of-a-file", HealthStatus.PASSING, "", 1001.0),
        LastState("too-late", HealthStatus.PASSING, "", 999.0),
    ]
    requests = changes(consul, PersistedState(consul.services, consul.checks, states))
    assert [(one.path, one.body) for one in requests] == [
        ("check/update/service%3Aworker-7", {"Status": "warning", "Output": "slow"}),
        ("check/update/of-a-file", {"Status": "passing", "Output": ""}),
    ]


def test_maintenance_of_a_deregistered_instance_is_not_replayed() -> None:
    retained = replace(
        maintenance_check("gone", "why"), source=Maintenance(4e9, "web", is_retained=True)
    )
    assert changes(ConsulState(""), PersistedState((), (retained,))) == []


def test_check_that_consul_already_has_is_not_simplified_for_an_unknown_version():
    request = ReplayRequest("check/register", {"ID": "dns", "UDP": "127.0.0.1:53"})
    assert "UDP" not in without_blockers(request, "").body
    optional = replace(request, is_needed=False)
    assert without_blockers(optional, "") == optional
