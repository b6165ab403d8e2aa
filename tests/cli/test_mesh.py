"""Tests for `svcmesh intention`, `config` and `connect`, which follow Consul's output."""

import json
from pathlib import Path

import pytest

from svcmesh.mesh.certificates import make_key
from tests.cli.conftest import Run, StubApi

WEB = {
    "ID": "1", "SourceName": "web", "DestinationName": "db", "Action": "allow", "Precedence": 9,
    "Description": "", "CreatedAt": "2026-01-01T00:00:00Z",
}  # fmt: skip
PATH = "/v1/connect/intentions"


def test_intention_create_check_match_and_get(run: Run, api: StubApi) -> None:
    api.answer(PATH, {"ID": "1"})
    assert run("intention", "create", "-deny", "api", "db").out == ("Created: api => db (deny)\n")
    assert api.requests[-1].method == "POST"
    for allowed, status, says in ((True, 0, "Allowed\n"), (False, 1, "Denied\n")):
        api.answer(f"{PATH}/check", {"Allowed": allowed})
        result = run("intention", "check", "api", "db")
        assert (result.status, result.out) == (status, says)
    api.answer(f"{PATH}/match", {"db": [WEB]})
    assert run("intention", "match", "db").out == "web => db (allow)\n"
    api.answer(PATH, [WEB])
    assert "Destination:  db" in run("intention", "get", "web", "db").out


@pytest.mark.parametrize("wrong", [("api",), ("-nope", "api", "db"), ("api", "db")])
def test_intention_check_error_exits_with_2(run: Run, api: StubApi, wrong: tuple[str, ...]) -> None:
    api.answer(f"{PATH}/check", "Permission denied", status=403)
    assert run("intention", "check", *wrong).status == 2


def test_intention_is_selected_by_services_or_id(run: Run, api: StubApi) -> None:
    api.answer(PATH, [WEB])
    api.answer(f"{PATH}/1", True)
    assert "Destination:  db" in run("intention", "get", "1").out
    for which in ("1",), ("web", "db"):
        assert run("intention", "delete", *which).out == "Intention deleted.\n"
        assert (api.requests[-1].method, api.requests[-1].path) == ("DELETE", f"{PATH}/1")
    assert "ID '2' not found" in run("intention", "get", "2").err


def test_intention_metadata_is_sent(run: Run, api: StubApi) -> None:
    api.answer(PATH, {"ID": "1"})
    run("intention", "create", "-meta=by=me", "-meta", "a=b", "api", "db")
    sent = api.requests[-1].body
    assert isinstance(sent, dict)
    assert sent["Meta"] == {"by": "me", "a": "b"}


def test_missing_intention_is_reported(run: Run, api: StubApi) -> None:
    api.answer(PATH, [WEB])
    result = run("intention", "delete", "api", "db")
    assert result.status == 1
    assert 'source "api" and destination "db" not found' in result.err


@pytest.mark.parametrize(
    "text",
    ['{"Kind": "service-defaults", "Name": "web"}', 'kind = "service-defaults"\nname = "web"'],
)
def test_config_entry_is_written_from_json_or_hcl(
    run: Run, api: StubApi, tmp_path: Path, text: str
) -> None:
    file = tmp_path / "entry"
    file.write_text(text)
    api.answer("/v1/config", True)
    result = run("config", "write", str(file))
    assert result.out == "Config entry written: service-defaults/web\n"


def test_hcl_block_becomes_an_object_and_sources_a_list(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    file = tmp_path / "entry.hcl"
    file.write_text('Kind = "proxy-defaults" Config { protocol = "http" } Sources { Name = "web" }')
    api.answer("/v1/config", True)
    assert run("config", "write", str(file)).status == 0
    sent = api.requests[-1].body
    assert (sent["Config"], sent["Sources"]) == ({"protocol": "http"}, [{"Name": "web"}])


def test_modify_index_without_cas_is_rejected(run: Run, api: StubApi) -> None:
    result = run("config", "write", "-modify-index=5", "entry.json")
    assert (result.status, api.requests) == (1, [])
    assert result.err == "Cannot specify -modify-index without -cas!\n"


def test_malformed_config_entry_is_rejected(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "entry"
    file.write_text("{")
    result = run("config", "write", str(file))
    assert result.status == 1
    assert "Failed to decode config entry input" in result.err


def test_connect_cert_writes_the_files_and_runs_the_command(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    leaf = {"PrivateKeyPEM": make_key(), "CertPEM": "LEAF"}
    api.answer("/v1/agent/connect/ca/leaf/web", leaf, index=7)
    api.answer("/v1/connect/ca/roots", {"Roots": [{"RootCert": "A"}, {"RootCert": "B"}]})
    api.answer("/v1/agent/self", {"DebugConfig": {"GRPCPort": 8502}})
    mark = tmp_path / "ran"
    result = run(
        "connect", "cert", "-once", "-service=web", f"-dir={tmp_path}", "--", "touch", str(mark)
    )
    assert (result.status, result.err) == (0, "")
    names = ("leaf.pem", "roots.pem")
    assert [(tmp_path / name).read_text() for name in names] == ["LEAF", "A\nB\n"]
    assert (tmp_path / "key.pem").read_text().startswith("-----BEGIN PRIVATE KEY-----")
    assert (tmp_path / "key.pem").stat().st_mode & 0o077 == 0
    assert mark.exists()
    assert json.loads((tmp_path / "grpc.json").read_text())["node"] == {"id": "web"}


def test_envoy_fails_for_a_service_without_a_sidecar(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/services", {"web": {"ID": "web"}})
    result = run("connect", "envoy", "-sidecar-for=web", "-bootstrap")
    assert (result.status, result.err) == (1, "==> No sidecar proxy registered for web\n")


def test_envoy_bootstrap_points_to_the_agent(run: Run, api: StubApi) -> None:
    proxy = {"ID": "p", "Kind": "connect-proxy", "Proxy": {
        "DestinationServiceName": "web", "DestinationServiceID": "w1"}}  # fmt: skip
    api.answer("/v1/agent/services", {"p": proxy})
    result = run("connect", "envoy", "-sidecar-for=w1", "-bootstrap", "-grpc-addr=10.0.0.1:8502")
    config = json.loads(result.out)
    assert config["node"] == {"id": "p", "cluster": "web"}
    endpoint = config["static_resources"]["clusters"][0]["load_assignment"]["endpoints"][0]
    address = endpoint["lb_endpoints"][0]["endpoint"]["address"]["socket_address"]
    assert address == {"address": "10.0.0.1", "port_value": 8502}


def test_envoy_metrics_listener_comes_from_proxy_defaults(run: Run, api: StubApi) -> None:
    proxy = {"DestinationServiceID": "web", "DestinationServiceName": "web"}
    sidecar = {"ID": "web-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    api.answer("/v1/agent/services", {"web-sidecar-proxy": sidecar})
    config = {"envoy_prometheus_bind_addr": "0.0.0.0:9102"}
    api.answer("/v1/config/proxy-defaults/global", {"Kind": "proxy-defaults", "Config": config})
    output = run(
        "connect", "envoy", "-sidecar-for=web", "-bootstrap", "-grpc-addr=127.0.0.1:8502"
    ).out  # fmt: skip
    (listener,) = json.loads(output)["static_resources"]["listeners"]
    assert listener["address"]["socket_address"]["port_value"] == 9102


def test_envoy_accepts_null_config_in_proxy_defaults(run: Run, api: StubApi) -> None:
    proxy = {"DestinationServiceName": "web", "DestinationServiceID": "web", "Config": None}
    api.answer("/v1/agent/services", {"p": {"ID": "p", "Kind": "connect-proxy", "Proxy": proxy}})
    api.answer("/v1/config/proxy-defaults/global", {"Kind": "proxy-defaults", "Config": None})
    result = run("connect", "envoy", "-proxy-id=p", "-bootstrap", "-grpc-addr=127.0.0.1:8502")
    assert json.loads(result.out)["static_resources"]["listeners"] == []


def test_envoy_rejects_a_service_that_is_not_a_proxy(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/services", {"web": {"ID": "web", "Service": "web"}})
    result = run("connect", "envoy", "-proxy-id=web", "-bootstrap")
    assert (result.status, result.err) == (1, "web: service is not a Connect proxy or gateway\n")


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("localhost:8502", ""),
        ("https://127.0.0.1:8503", "set -grpc-ca-file"),
        ("127.0.0.1:85030", "expected HOST:PORT"),
        ("127.0.0.1", "expected HOST:PORT"),
        ("no host:8502", "no such host"),
        ("no..host:8502", "no such host"),
    ],
)
def test_envoy_grpc_address_is_validated_and_resolved(
    run: Run, api: StubApi, address: str, says: str
) -> None:
    proxy = {"ID": "p", "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    api.answer("/v1/agent/services", {"p": proxy})
    result = run("connect", "envoy", "-proxy-id=p", "-bootstrap", f"-grpc-addr={address}")
    assert says in result.err
    assert (result.status == 0) is (says == "")
    assert "localhost" not in result.out


def test_grpc_address_comes_from_the_consul_or_svcmesh_variable(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy = {"ID": "p", "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    api.answer("/v1/agent/services", {"p": proxy})
    for name, port in (("CONSUL_GRPC_ADDR", 9001), ("SVCMESH_GRPC_ADDR", 9002)):
        monkeypatch.setenv(name, f"127.0.0.1:{port}")
        assert f'"port_value": {port}' in run("connect", "envoy", "-proxy-id=p", "-bootstrap").out


def test_service_token_is_sufficient_for_its_sidecar(run: Run, api: StubApi) -> None:
    proxy = {"ID": "p", "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    api.answer("/v1/agent/services", {"p": proxy})
    api.answer("/v1/agent/self", "Permission denied", status=403)
    result = run("connect", "envoy", "-proxy-id=p", "-bootstrap")
    assert '"port_value": 8502' in result.out


def test_ca_configuration_is_shown_with_the_defaults_of_omitted_lifetimes(
    run: Run, api: StubApi
) -> None:
    written = {"Provider": "consul", "Config": {"LeafCertTTL": "96h"}}
    api.answer("/v1/connect/ca/configuration", written)
    assert json.loads(run("connect", "ca", "get-config").out)["Config"] == {
        "IntermediateCertTTL": "8760h",
        "LeafCertTTL": "96h",
        "RotationPeriod": "2160h",
    }


def test_intention_replace_keeps_the_datacenter_out_of_the_destination(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/connect/intentions/exact", True)
    result = run("intention", "create", "-datacenter=dc2", "-replace", "-deny", "web", "db")
    assert result.status == 0
    assert api.paths() == ["/v1/connect/intentions/exact?dc=dc2&destination=db&source=web"]


def test_config_write_sends_both_cas_and_datacenter(run: Run, api: StubApi, tmp_path: Path) -> None:
    api.answer("/v1/config", True)
    entry = tmp_path / "web.hcl"
    entry.write_text('Kind = "service-defaults"\nName = "web"')
    result = run("config", "write", "-datacenter=dc2", "-cas", "-modify-index=7", str(entry))
    assert result.status == 0
    assert api.paths() == ["/v1/config?cas=7&dc=dc2"]


@pytest.mark.parametrize("verb", ["read", "delete"])
def test_config_entry_name_is_escaped(run: Run, api: StubApi, verb: str) -> None:
    run("config", verb, "-kind=service-defaults", "-name=web?v=%41")
    assert api.paths()[-1:] == ["/v1/config/service-defaults/web%3Fv%3D%2541"]


def test_envoy_admin_address_without_a_host_is_loopback(run: Run, api: StubApi) -> None:
    proxy = {"ID": "p", "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    api.answer("/v1/agent/services", {"p": proxy})
    flags = "-proxy-id=p", "-bootstrap", "-grpc-addr=127.0.0.1:8502", "-admin-bind=:19005"
    admin = json.loads(run("connect", "envoy", *flags).out)["admin"]
    assert admin["address"] == {"socket_address": {"address": "127.0.0.1", "port_value": 19005}}
