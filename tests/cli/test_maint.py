"""Tests for `svcmesh maint`. Expected output was recorded from Consul 1.8.7."""

import json

import pytest

from tests.cli.conftest import Run, StubApi

NODE = "/v1/agent/maintenance"
SERVICE = "/v1/agent/service/maintenance/web-1"


@pytest.mark.parametrize(
    ("args", "path", "request_path", "text"),
    [
        (
            ("-enable", "-reason=disk swap"),
            NODE,
            f"{NODE}?enable=true&reason=disk+swap",
            "Node maintenance is now enabled",
        ),
        (("-disable",), NODE, f"{NODE}?enable=false", "Node maintenance is now disabled"),
        (
            ("-enable", "-service=web-1"),
            SERVICE,
            f"{SERVICE}?enable=true&reason=",
            'Service maintenance is now enabled for "web-1"',
        ),
        (
            ("-disable", "-service=web-1"),
            SERVICE,
            f"{SERVICE}?enable=false",
            'Service maintenance is now disabled for "web-1"',
        ),
        (
            ("-enable", "-node=n2", "-service=web-1", "-reason=x", "-for=2h", "-datacenter=dc2"),
            "/v1/node/maintenance/n2",
            "/v1/node/maintenance/n2?dc=dc2&enable=true&for=7200.0s&reason=x&service=web-1",
            'Service maintenance is now enabled for "web-1" on n2',
        ),
    ],
)
def test_maintenance_is_enabled_and_disabled(
    run: Run, api: StubApi, args: tuple[str, ...], path: str, request_path: str, text: str
) -> None:
    api.answer(path, "")
    result = run("maint", *args)
    assert (result.status, result.out, result.err) == (0, f"{text}\n", "")
    assert api.requests[0].method == "PUT"
    assert [one.path for one in api.requests if one.method == "PUT"] == [request_path]


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("-enable", "-disable"), "Only one of -enable or -disable may be provided"),
        (("-service=web-1",), "Service requires either -enable or -disable"),
        (("-reason=x",), "Reason may only be provided with -enable"),
        (("-disable", "-reason=x"), "Reason may only be provided with -enable"),
        (("-disable", "-for=1h"), "-for may only be provided with -enable"),
        (("-enable", "-datacenter=dc2"), "-datacenter may only be provided with -node"),
    ],
)
def test_conflicting_flags_are_rejected(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    result = run("maint", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")
    assert api.requests == []


def test_unknown_service_is_reported(run: Run, api: StubApi) -> None:
    api.answer(SERVICE, 'No service registered with ID "web-1"', status=404)
    assert run("maint", "-enable", "-service=web-1").err == (
        "Error enabling service maintenance: Unexpected response code: 404 "
        '(No service registered with ID "web-1")\n'
    )


CHECKS = {
    "_service_maintenance:web-1": {"ServiceID": "web-1", "Notes": "x"},
    "_node_maintenance": {"ServiceID": "", "Notes": "disk swap"},
    "service:web-1": {"ServiceID": "web-1", "Notes": "y"},
}


def test_no_flags_lists_the_maintenance_status(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", {"Config": {"NodeName": "cli-a"}})
    api.answer("/v1/agent/checks", CHECKS)
    result = run("maint")
    assert result.status == 0
    assert result.out == (
        "Node:\n  Name:   cli-a\n  Reason: disk swap\n\nService:\n  ID:     web-1\n  Reason: x\n\n"
    )


def test_duration_without_node_applies_to_the_local_node(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", {"Config": {"NodeName": "cli-a"}})
    api.answer("/v1/node/maintenance/cli-a", "")
    assert run("maint", "-enable", "-for=30m").status == 0
    assert api.paths()[1] == "/v1/node/maintenance/cli-a?enable=true&for=1800.0s&reason="


def test_node_flag_lists_the_maintenance_status_of_a_remote_node(run: Run, api: StubApi) -> None:
    api.answer("/v1/health/node/n2", [{"CheckID": name, **one} for name, one in CHECKS.items()])
    assert json.loads(run("maint", "-node=n2", "-format=json").out) == {
        "Node": {"Name": "n2", "Reason": "disk swap"},
        "Services": [{"ID": "web-1", "Reason": "x"}],
    }


def test_nothing_in_maintenance_prints_nothing(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", {"Config": {"NodeName": "cli-a"}})
    api.answer("/v1/agent/checks", {})
    assert run("maint").out == ""
    assert json.loads(run("maint", "-format=json").out) == {"Node": None, "Services": []}


def test_unknown_service_id_suggests_the_instances_of_that_service(run, api):
    instance = {"Node": "n1", "ServiceID": "web-1", "Service": "web"}
    api.answer("/v1/agent/why/service/web", {"AskedOf": "n1", "Instances": [instance]})
    result = run("maint", "-enable", "-service=web")
    assert result.status == 1
    assert result.err.endswith("Did you mean: -service=web-1\n")


@pytest.mark.parametrize("node", ["", "n2"])
def test_disabling_node_maintenance_names_the_services_that_stay_in_theirs(
    run: Run, api: StubApi, node: str
) -> None:
    checks = [
        {"CheckID": check_id, "ServiceID": service_id, "Status": "critical", "Notes": ""}
        for check_id, service_id in (("_service_maintenance:web-1", "web-1"), ("service:db", "db"))
    ]
    api.otherwise = (200, "", 0)
    api.answer("/v1/agent/checks", {} if node else {one["CheckID"]: one for one in checks})
    api.answer("/v1/health/node/n2", checks)
    result = run("maint", "-disable", *([f"-node={node}"] if node else []))
    assert (result.status, result.out.count("\n")) == (0, 1)
    assert result.err == (
        'Service "web-1" is still in maintenance. To end that, add -service=web-1\n'
    )
