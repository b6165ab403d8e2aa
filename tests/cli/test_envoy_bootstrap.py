"""`connect envoy`: the bootstrap configuration, and Envoy's arguments."""

import json
from pathlib import Path
from typing import Any

import pytest

from cli.commands.connect.envoy_process import envoy_arguments
from tests.cli.conftest import Result, Run, StubApi

GRPC = "/v1/agent/connect/grpc/web"


def bootstrap(run: Run, api: StubApi, *flags: str, **config: object) -> Result:
    proxy = {"DestinationServiceName": "web", "Config": config}
    api.answer("/v1/agent/services", {"p": {"ID": "p", "Kind": "connect-proxy", "Proxy": proxy}})
    return run("connect", "envoy", "-proxy-id=p", "-bootstrap", *flags)


def agent_address(result: Result) -> Any:
    cluster = json.loads(result.out)["static_resources"]["clusters"][0]
    (endpoint,) = cluster["load_assignment"]["endpoints"][0]["lb_endpoints"]
    return tuple(endpoint["endpoint"]["address"]["socket_address"].values())


@pytest.fixture(autouse=True)
def grpc_port(api: StubApi) -> None:
    api.answer(GRPC, {"Addresses": ["127.0.0.9"], "Port": 18502})


def test_grpc_address_is_found_without_agent_read_permission(run: Run, api: StubApi) -> None:
    assert agent_address(bootstrap(run, api)) == ("127.0.0.9", 18502)
    assert "/v1/agent/self" not in api.paths()


def test_guessing_the_grpc_port_of_an_older_agent_prints_a_warning(run: Run, api: StubApi) -> None:
    api.answer(GRPC, "", status=404)
    api.answer("/v1/agent/self", "Permission denied", status=403)
    result = bootstrap(run, api)
    assert agent_address(result)[1] == 8502
    assert "assuming 8502" in result.err


def test_unavailable_proxy_defaults_print_a_warning(run: Run, api: StubApi) -> None:
    api.answer("/v1/config/proxy-defaults/global", "No cluster leader", status=500)
    result = bootstrap(run, api)
    assert (result.status, "No cluster leader" in result.err) == (0, True)
    assert bootstrap(run, api, "-no-central-config").err == ""


@pytest.mark.parametrize("source", ["lds_config", "cds_config"])
def test_envoy_is_not_ready_until_it_has_its_configuration(
    run: Run, api: StubApi, source: str
) -> None:
    config = json.loads(bootstrap(run, api).out)
    assert config["dynamic_resources"][source]["initial_fetch_timeout"] == "0s"


def test_envoy_reconnects_within_a_second_and_shares_no_port(run: Run, api: StubApi) -> None:
    result = bootstrap(run, api, "-address=127.0.0.1:1", envoy_stats_bind_addr="127.0.0.1:2")
    config = json.loads(result.out)
    (service,) = config["dynamic_resources"]["ads_config"]["grpc_services"]
    assert service["envoy_grpc"]["retry_policy"]["retry_back_off"]["max_interval"] == "1s"
    listeners = config["static_resources"]["listeners"]
    assert [one["enable_reuse_port"] for one in listeners] == [False, False]


@pytest.mark.parametrize(
    "url", ["udp://${HOST_IP}:8125", "udp://$HOST_IP:8125", "$SINK_URL", "udp://127.0.0.7:8125"]
)
def test_statsd_url_can_come_from_the_environment(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    monkeypatch.setenv("HOST_IP", "127.0.0.7")
    monkeypatch.setenv("SINK_URL", "udp://127.0.0.7:8125")
    (sink,) = json.loads(bootstrap(run, api, envoy_statsd_url=url).out)["stats_sinks"]
    address = sink["typed_config"]["address"]["socket_address"]
    assert address == {"address": "127.0.0.7", "port_value": 8125}


@pytest.mark.parametrize(
    ("setting", "value", "problem"),
    [
        ("envoy_statsd_url", "tcp://127.0.0.1:1", "expected udp://"),
        ("envoy_dogstatsd_url", "$NOT_SET_ANYWHERE", "NOT_SET_ANYWHERE is not set"),
        ("envoy_stats_bind_addr", "9102", "expected HOST:PORT"),
        ("envoy_stats_tags", ["=x"], "expected name=value"),
        ("envoy_stats_flush_interval", "1h", "less than 5m"),
        ("envoy_stats_flush_interval", 5, "expected a string"),
        ("envoy_tracing_json", "{}, {}", "expected one JSON object"),
        ("envoy_extra_static_clusters_json", "[{}]", "without enclosing brackets"),
        ("envoy_extra_stats_sinks_json", "{", "invalid JSON"),
    ],
)
def test_invalid_setting_is_named_in_the_error(
    run: Run, api: StubApi, setting: str, value: object, problem: str
) -> None:
    result = bootstrap(run, api, **{setting: value})
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(f"{setting}: ")
    assert problem in result.err


def test_arguments_for_envoy_replace_the_defaults_that_they_repeat() -> None:
    given = ["-l", "debug", "--drain-time-s", "9", "--restart-epoch", "1"]
    assert envoy_arguments(given) == ["--drain-strategy", "immediate", *given]


def test_untested_envoy_version_prints_a_warning(run: Run, api: StubApi) -> None:
    assert bootstrap(run, api, "-envoy-version=1.40.2").err == ""
    old = "-envoy-version=1.14.4"
    assert "not 1.14.4" in bootstrap(run, api, old).err
    assert bootstrap(run, api, old, "-ignore-envoy-compatibility").err == ""


def test_ready_listener_can_be_given_as_host_and_port(run: Run, api: StubApi) -> None:
    host, port = "-envoy-ready-bind-address=127.0.0.1", "-envoy-ready-bind-port=9"
    assert bootstrap(run, api, host, port).out == bootstrap(run, api, "-address=127.0.0.1:9").out
    assert "require each other" in bootstrap(run, api, port).err


CA = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


def trusted_ca(result: Result) -> str | None:
    socket = json.loads(result.out)["static_resources"]["clusters"][0].get("transport_socket")
    if socket is None:
        return None
    context = socket["typed_config"]["common_tls_context"]["validation_context"]
    return str(context["trusted_ca"]["inline_string"])


@pytest.mark.parametrize(
    ("address", "is_tls"),
    [
        ("", True),
        ("unix://grpc.sock", True),
        ("https://127.0.0.1:1", True),
        ("127.0.0.1:18503", True),
        ("127.0.0.1:18502", False),
        ("http://127.0.0.1:18503", False),
    ],
)
def test_grpc_ca_is_used_unless_the_address_is_plaintext(
    run: Run, api: StubApi, tmp_path: Path, address: str, is_tls: bool
) -> None:
    api.answer(GRPC, {"Addresses": [], "Port": 18502, "TLSPort": 18503})
    (tmp_path / "ca.pem").write_text(CA)
    flags = [f"-grpc-addr={address}"] if address else []
    result = bootstrap(run, api, f"-grpc-ca-file={tmp_path}/ca.pem", *flags)
    assert trusted_ca(result) == (CA if is_tls else None)


def test_agent_with_only_a_tls_port_requires_a_ca(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.answer(GRPC, {"Addresses": [], "Port": -1, "TLSAddresses": ["127.0.0.9"], "TLSPort": 18503})
    assert "set -grpc-ca-file" in bootstrap(run, api).err
    monkeypatch.setenv("CONSUL_GRPC_CAPATH", str(tmp_path))
    assert "no PEM certificate" in bootstrap(run, api).err
    (tmp_path / "ca.pem").write_text(f"not a certificate\n{CA}")
    result = bootstrap(run, api)
    assert (agent_address(result), trusted_ca(result)) == (("127.0.0.9", 18503), CA)


def test_extra_cluster_replaces_the_built_in_admin_cluster(run: Run, api: StubApi) -> None:
    given = {"name": "self_admin", "connect_timeout": "5s"}
    result = bootstrap(run, api, envoy_extra_static_clusters_json=json.dumps(given))
    agent, *others = json.loads(result.out)["static_resources"]["clusters"]
    assert (agent["name"], others) == ("local_agent", [given])
