from pathlib import Path

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.rollback import ReplayRequest, changes_since
from svcmesh.services.checks.maintenance import maintenance_check
from svcmesh.services.definitions.services import parse_service_definition, sidecar_of
from svcmesh.services.persistence import KeptState, LastState
from tests.svcmesh.migration.host.recorded import write_consul_dir


@pytest.fixture
def consul(tmp_path: Path) -> ConsulState:
    return read_consul_dir(write_consul_dir(tmp_path))


def changes(consul: ConsulState, kept: KeptState) -> list[ReplayRequest]:
    return [*changes_since(consul, kept, now_utc=1000.0)]


def test_nothing_is_told_when_nothing_has_changed(consul: ConsulState) -> None:
    assert changes(consul, KeptState(consul.services, consul.checks)) == []


def test_a_service_that_was_removed_takes_its_checks_along(consul: ConsulState) -> None:
    node = [one for one in consul.checks if not one.service_id]
    assert changes(consul, KeptState((), node)) == [ReplayRequest("service/deregister/worker-7")]


def test_a_new_service_comes_with_its_checks_and_their_states(consul: ConsulState) -> None:
    (worker,) = consul.services
    new = replace(worker, record=replace(worker.record, id="a/b", name="late"))
    web = next(one for one in consul.checks if one.id == "web")
    web = replace(web, id="web-2", service_id="a/b")
    said = LastState("web-2", HealthStatus.PASSING, "", 0.0, "boot")
    kept = KeptState((worker, new), (*consul.checks, web), (said,))
    (told,) = changes(consul, kept)
    assert told.path == "service/register"
    assert told.body is not None
    assert (told.body["ID"], told.body["Name"]) == ("a/b", "late")
    (check,) = told.body["Checks"]
    assert (check["CheckID"], check["Status"], check["Interval"]) == ("web-2", "passing", "2s")


def test_a_new_service_and_its_sidecar_are_one_registration(consul: ConsulState) -> None:
    asked = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
    web = parse_service_definition(asked, where="", strict=True)
    sidecar = sidecar_of(web, port=21000)
    assert sidecar is not None
    kept = KeptState((*consul.services, sidecar, web), (*consul.checks, *sidecar.checks))
    (told,) = changes(consul, kept)
    assert told.body is not None
    assert told.body["ID"] == "web"
    beside = told.body["Connect"]["SidecarService"]
    assert (beside["Port"], len(beside["Checks"]), "ID" in beside) == (21000, 2, False)
    # The sidecar is removed together with its service.
    before = replace(consul, services=(*consul.services, sidecar, web))
    assert changes(before, KeptState(consul.services, consul.checks)) == [
        ReplayRequest("service/deregister/web")
    ]


def test_a_changed_check_is_registered_again_and_a_removed_one_is_removed(
    consul: ConsulState,
) -> None:
    ttl, web, *maintenance = consul.checks
    kept = KeptState(consul.services, (replace(web, interval_s=9.0), *maintenance))
    removed, changed = changes(consul, kept)
    assert removed == ReplayRequest("check/deregister/service%3Aworker-7")
    assert changed.path == "check/register"
    assert changed.body is not None
    assert (changed.body["ServiceID"], changed.body["Interval"]) == ("worker-7", "9s")
    assert ttl.id == "service:worker-7"


def test_maintenance_that_has_begun_or_ended_is_said_as_such(consul: ConsulState) -> None:
    ttl, web, of_service, _ = consul.checks
    begun = changes(ConsulState("", consul.services), KeptState(consul.services, (of_service,)))
    assert begun == [
        ReplayRequest("service/maintenance/worker-7", query=(("enable", "true"), ("reason", "why")))
    ]
    ended = changes(consul, KeptState(consul.services, (ttl, web, maintenance_check("", "why"))))
    assert [(one.path, one.query[0]) for one in ended] == [
        ("service/maintenance/worker-7", ("enable", "false"))
    ]


def test_what_was_well_need_not_run_first_to_be_so_again(consul: ConsulState) -> None:
    ill, well = (
        KeptState(consul.services, consul.checks, (LastState("web", status, "", 0.0, "boot"),))
        for status in (HealthStatus.CRITICAL, HealthStatus.PASSING)
    )
    assert changes(consul, ill) == []
    (told,) = changes(consul, well)
    assert (told.path, told.is_needed) == ("check/register", False)
    assert told.body is not None
    assert (told.body["ID"], told.body["Status"]) == ("web", "passing")


def test_the_last_word_of_a_ttl_check_is_passed_on_while_it_holds(consul: ConsulState) -> None:
    said = [
        LastState("service:worker-7", HealthStatus.WARNING, "slow", 1001.0),
        LastState("of-a-file", HealthStatus.PASSING, "", 1001.0),
        LastState("too-late", HealthStatus.PASSING, "", 999.0),
    ]
    told = changes(consul, KeptState(consul.services, consul.checks, said))
    assert [(one.path, one.body) for one in told] == [
        ("check/update/service%3Aworker-7", {"Status": "warning", "Output": "slow"}),
        ("check/update/of-a-file", {"Status": "passing", "Output": ""}),
    ]
