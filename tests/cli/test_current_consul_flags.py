"""Commands and flags that Consul added after 1.8: each works or is rejected by name."""

import json
from pathlib import Path

import pytest

from cli.commands.operator.command import AUTOPILOT, SETTINGS
from tests.cli.conftest import Run, StubApi

ENTRY = "/v1/config/service-defaults/web"


@pytest.mark.parametrize(
    "line",
    [
        "snapshot inspect -kvdetails", "snapshot inspect -kvdepth=2", "snapshot decode",
        "debug -since=1h",
        "tls ca create -cluster-id=x", "login -aws-auto-bearer-token", "members -partition=a",
        "kv get -partition=a", "members -namespace=a", "troubleshoot", "partition", "resource",
        "peering establish", "services export", "operator feature", "operator utilization",
        "connect expose", "connect envoy -gateway=mesh", "connect envoy -register",
        "connect envoy -prometheus-cert-file=f", "connect envoy -node-name=n",
        "acl auth-method create -kubernetes-host=h",
    ],
)  # fmt: skip
def test_unsupported_command_or_flag_is_named(run: Run, api: StubApi, line: str) -> None:
    result = run(*line.split())
    assert result.status == 1
    assert f"{line.split()[-1].partition('=')[0]} is not supported: " in result.err
    assert api.requests == []


@pytest.mark.parametrize("flags", [("-partition=",), ("-partition", "")])
def test_empty_unsupported_flag_only_gets_a_note(
    run: Run, api: StubApi, flags: tuple[str, ...]
) -> None:
    api.answer("/v1/catalog/datacenters", ["dc1"])
    result = run("catalog", "datacenters", *flags)
    assert (result.status, result.out) == (0, "dc1\n")
    assert result.err.startswith("Note: -partition is ignored")


@pytest.mark.parametrize(("partition", "status"), [("team", 1), ("default", 0)])
def test_partition_variable_must_name_the_default_partition(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, partition: str, status: int
) -> None:
    monkeypatch.setenv("CONSUL_PARTITION", partition)
    api.answer("/v1/kv/a", True)
    assert run("kv", "put", "a", "b").status == status
    assert bool(api.requests) == (status == 0)


@pytest.mark.parametrize(
    ("line", "response", "target"),
    [
        ("force-leave -wan n1", "", "/v1/agent/force-leave/n1?wan=1"),
        ("config list -kind=k -filter=f", [], "/v1/config/k?filter=f"),
        ("watch -type=nodes -filter=f", [], "/v1/catalog/nodes?filter=f"),
        ("watch -type=checks -filter=f", [], "/v1/health/state/any?filter=f"),
        ("peering list", [], "/v1/peerings"),
        ("services exported-services", [], "/v1/exported-services"),
        ('kv import -prefix=p/ [{"key":"a/"}]', True, "/v1/kv/p/a/"),
    ],
)
def test_command_sends_the_expected_request(
    run: Run,
    api: StubApi,
    monkeypatch: pytest.MonkeyPatch,
    line: str,
    response: object,
    target: str,
) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)  # `watch` installs handlers.
    api.answer("/v1/agent/self", {})
    api.answer(target.partition("?")[0], response)
    assert run(*line.split()).status == 0
    assert api.paths()[-1] == target


@pytest.mark.parametrize(("is_deleted", "status"), [(True, 0), (False, 1)])
def test_config_delete_with_cas_reports_the_outcome(
    run: Run, api: StubApi, tmp_path: Path, is_deleted: bool, status: int
) -> None:
    file = tmp_path / "web.hcl"
    file.write_text('Kind = "service-defaults"\nName = "web"')
    api.answer(ENTRY, is_deleted)
    assert run("config", "delete", f"-filename={file}", "-cas", "-modify-index=7").status == status
    assert api.paths() == [f"{ENTRY}?cas=7"]


@pytest.mark.parametrize(
    "line",
    [
        "config delete -kind=k -name=n -cas",
        "config delete -kind=k -name=n -modify-index=1",
        "config delete -kind=k -filename=f",
        "services register -name=web -socket=/s -port=1",
        "watch -type=key -key=a -filter=f",
        "operator usage instances -billable -connect",
    ],
)
def test_conflicting_flags_are_rejected(run: Run, api: StubApi, line: str) -> None:
    assert run(*line.split()).status == 1
    assert api.requests == []


def test_socket_flag_sets_the_socket_path(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/service/register", "")
    assert run("services", "register", "-name=web", "-socket=/run/web").status == 0
    assert '"SocketPath": "/run/web"' in json.dumps(api.requests[0].body)


def test_usage_adds_up_the_datacenters(run: Run, api: StubApi) -> None:
    mesh = {"connect-proxy": 4}
    usage = {"Services": 2, "BillableServiceInstances": 3, "ConnectServiceInstances": mesh}
    api.answer("/v1/operator/usage", {"Usage": {"dc1": usage, "dc2": usage}})
    billable = run("operator", "usage", "instances", "-all-datacenters", "-billable").out
    assert billable.startswith("Billable Service Instances Total: 6\ndc1 Billable")
    assert "connect-proxy" not in billable
    assert api.paths() == ["/v1/operator/usage?global="]
    rows = run("operator", "usage", "instances", "-connect").out.splitlines()
    assert rows[2].split() == ["dc1", "connect-proxy", "4"]


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("-cleanup-dead-servers", True),
        ("-cleanup-dead-servers -min-quorum=3", True),
        ("-cleanup-dead-servers false", False),
        ("-min-quorum=3", None),
    ],
)
def test_autopilot_boolean_needs_no_value(
    run: Run, api: StubApi, flags: str, expected: bool | None
) -> None:
    api.answer(AUTOPILOT, {**dict.fromkeys(SETTINGS), "ModifyIndex": 1})
    api.then(AUTOPILOT, True)
    assert run("operator", "autopilot", "set-config", *flags.split()).status == 0
    assert api.requests[-1].body["CleanupDeadServers"] is expected


@pytest.mark.parametrize("line", ["lock -stale {} a true", "acl set-agent-token -stale {} dns t"])
def test_local_command_rejects_another_datacenter(run: Run, api: StubApi, line: str) -> None:
    api.answer("/v1/agent/self", {"Config": {"Datacenter": "dc1"}})
    assert "use -http-addr" in run(*line.format("-datacenter=dc2").split()).err
    assert {request.method for request in api.requests} == {"GET"}


@pytest.mark.parametrize(
    ("line", "path"),
    [
        ("acl set-agent-token -datacenter=dc1 dns t", "/v1/agent/token/dns"),
        ("connect ca set-config -force-without-cross-signing -config-file={file}",
         "/v1/connect/ca/configuration"),
        ("connect envoy -omit-deprecated-tags -sidecar-for=web", "/v1/agent/services"),
        ("login -type=jwt -method=m -bearer-token-file={file} -token-sink-file=s", "/v1/acl/login"),
    ],
)  # fmt: skip
def test_flag_that_asks_for_the_usual_behavior_is_accepted(
    run: Run, api: StubApi, tmp_path: Path, line: str, path: str
) -> None:
    (file := tmp_path / "file").write_text("{}")
    api.answer("/v1/agent/self", {"Config": {"Datacenter": "dc1"}})
    run(*line.format(file=file).split())
    assert api.paths()[-1].startswith(path)


def test_kind_flag_is_passed_to_the_agent(run: Run, api: StubApi) -> None:
    run("services", "register", "-name=web", "-kind=mesh-gateway")
    assert api.requests[0].body["Kind"] == "mesh-gateway"


@pytest.mark.parametrize("name", ["config-dir", "config-file"])
def test_agent_rejects_an_empty_configuration_path(run: Run, name: str) -> None:
    result = run("agent", f"-{name}=")
    assert (result.status, "must not be empty" in result.err) == (1, True)
