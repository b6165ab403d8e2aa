from pathlib import Path

import pytest

from svcmesh.migration.host.consul_dir import NODE_ID
from tests.cli.conftest import Run, StubApi
from tests.cli.migrate.helpers import member
from tests.svcmesh.migration.host.recorded import SIDECAR, WORKER, write_consul_dir


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """Create a typical configuration directory of a Consul client agent."""
    directory = tmp_path / "consul.d"
    directory.mkdir()
    (directory / "consul.hcl").write_text(
        f'data_dir = "{tmp_path}/consul" bind_addr = "127.0.0.1" raft_protocol = 3'
    )
    return directory


def test_migratable_host_passes_and_nothing_is_changed(
    run: Run, api: StubApi, files: Path, tmp_path: Path
) -> None:
    write_consul_dir(tmp_path / "consul")
    api.answer("/v1/agent/self", {})
    api.answer("/v1/catalog/service/consul", [])
    api.answer("/v1/config/service-router", [{"Kind": "service-router"}] * 2)
    methods = [{"Name": f"by-{kind}", "Type": kind} for kind in ("jwt", "oidc", "kubernetes")]
    api.answer("/v1/acl/auth-methods", methods)
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert (result.status, result.err) == (0, "")
    assert "Required before migrating" not in result.out
    assert "raft_protocol is ignored" in result.out
    assert "service-router: 2 in this cluster" in result.out
    assert 'auth method "by-oidc": browser login' in result.out
    assert 'auth method "by-kubernetes": type kubernetes is not supported' in result.out
    assert "by-jwt" not in result.out
    assert '  domain = "consul."\n  alt_domain = "svcmesh."' in result.out
    assert "registered at runtime: services=1 checks=4" in result.out
    assert f'data_dir = "{tmp_path}/consul"' in result.out
    assert {one.method for one in api.requests} == {"GET"}
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before


def test_corrupt_file_is_reported_but_does_not_block_the_migration(
    run: Run, api: StubApi, files: Path, tmp_path: Path
) -> None:
    (write_consul_dir(tmp_path / "consul") / "checks/ffff").write_text("")
    api.answer("/v1/agent/self", {})
    api.answer("/v1/catalog/service/consul", [])
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert result.status == 0
    assert "checks/ffff in Consul's data directory is corrupt" in result.out


def test_reachable_servers_are_suggested_and_probed_without_a_token(
    run: Run, api: StubApi, files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = api.address.removeprefix("http://")
    monkeypatch.setattr("cli.commands.migrate.consul_agent.HTTP_PORT", int(where.partition(":")[2]))
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "secret")
    for path in ("self", "services"):
        api.answer(f"/v1/agent/{path}", {"web": {"ID": "web", "EnableTagOverride": True}})
    api.answer("/v1/catalog/service/consul", [{"Node": "s1", "Address": "127.0.0.1"}])
    api.answer("/v1/status/leader", '"127.0.0.1:8300"')
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert f'servers  = ["{where}"]' in result.out
    assert "Required before migrating" not in result.out
    (probe,) = (one for one in api.requests if one.path == "/v1/status/leader")
    assert "X-Consul-Token" not in probe.headers
    assert 'service "web": EnableTagOverride' in result.out


def test_servers_are_probed_on_the_http_port_of_the_local_agent(
    run: Run, api: StubApi, files: Path
) -> None:
    api.answer("/v1/agent/self", {"DebugConfig": {"HTTPPort": int(api.address.partition(":")[2])}})
    api.answer("/v1/catalog/service/consul", [{"Node": "s1", "Address": "127.0.0.1"}])
    api.answer("/v1/status/leader", '"127.0.0.1:8300"')
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert f'servers  = ["{api.address}"]' in result.out
    assert "Required before migrating" not in result.out


def test_unreachable_servers_produce_configuration_advice(
    run: Run, api: StubApi, files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.migrate.consul_agent.HTTP_PORT", 1)
    monkeypatch.setattr("cli.commands.migrate.consul_agent.HTTPS_PORT", 1)
    (files / "watch.hcl").write_text(
        'enable_local_script_checks = true watches = [{type = "nodes", args = ["/bin/true"]}]'
    )
    api.answer("/v1/agent/self", {})
    api.answer("/v1/catalog/service/consul", [{"Node": "s1", "Address": "127.0.0.1"}])
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert result.status == 1
    assert 'Set addresses { http = "0.0.0.0" }' in result.out
    assert "services=0 other checks=0 watches=1" in result.out


def test_migrated_host_is_not_mistaken_for_consul(run: Run, api: StubApi, files: Path) -> None:
    api.answer("/v1/agent/self", {"Member": {"Tags": {"svcmesh": "1"}}})
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert "A svcmesh agent is already running on this host" in result.out
    assert api.paths() == ["/v1/agent/self"]


def test_settings_from_the_consul_command_line_are_detected(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    """Debian's unit sets the data directory with a flag instead of in the files."""
    directory, data = tmp_path / "consul.d", tmp_path / 'the "old" consul'
    directory.mkdir()
    (directory / "consul.hcl").write_text('bind_addr = "127.0.0.1"')
    write_consul_dir(data)
    debug = {"DataDir": str(data), "ServerMode": True}
    api.answer("/v1/agent/self", {"DebugConfig": debug})
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={directory}")
    assert "command line):\n  server = true\n" in result.out
    assert "addresses.http: this Consul server accepts HTTP only from its own host" in result.out
    assert "data_dir cannot be empty" not in result.out
    assert "registered at runtime: services=1 checks=4" in result.out
    assert f'data_dir = "{tmp_path}/the \\"old\\" consul"' in result.out


def test_alt_domain_from_the_consul_command_line_is_kept(
    run: Run, api: StubApi, files: Path, tmp_path: Path
) -> None:
    write_consul_dir(tmp_path / "consul")
    api.answer("/v1/agent/self", {"DebugConfig": {"DNSDomain": "consul.", "DNSAltDomain": "corp"}})
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert 'alt_domain = "corp"' in result.out
    assert 'alt_domain = "svcmesh."' not in result.out


def test_blocking_problem_exits_with_1(run: Run, api: StubApi, files: Path, tmp_path: Path) -> None:
    write_consul_dir(tmp_path / "consul", services=(WORKER, SIDECAR))
    (files / "more.hcl").write_text('service { name = "a b" }')
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert result.status == 1
    unasked, first, differently = result.out.split("\n\n")[:3]
    assert "CONSUL_HTTP_TOKEN:\n  Unexpected response code: 404" in unasked
    assert 'service "side-sidecar-proxy": sidecars need ports.grpc' in first
    assert differently.startswith("Change in the svcmesh configuration")
    assert "not be discoverable via DNS" in differently
    assert "`svcmesh connect envoy -proxy-id=side-sidecar-proxy`" in result.out


def test_missing_config_directory_is_reported(run: Run, tmp_path: Path) -> None:
    result = run("migrate", "check", f"-config-dir={tmp_path / NODE_ID}")
    assert result.status == 1
    assert NODE_ID in result.err


def test_check_lists_sandbox_risks_and_security_settings(
    run: Run, api: StubApi, files: Path
) -> None:
    (files / "more.hcl").write_text(
        "enable_local_script_checks = true acl { enabled = true } "
        'check { name = "shop" args = ["pgrep", "shopd"] interval = "10s" }'
    )
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert 'systemd sandbox:\n  check "shop": ' in result.out
    assert 'carry over:\n  acl { default_policy = "deny" }: ' in result.out


def test_list_that_cannot_be_read_is_reported_as_unchecked(
    run: Run, api: StubApi, files: Path
) -> None:
    api.answer("/v1/agent/self", {})
    api.answer("/v1/acl/auth-methods", "Permission denied", status=403)
    api.answer("/v1/config/service-router", "invalid config entry kind: x", status=500)
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert "/v1/acl/auth-methods was not checked" in result.out
    assert result.out.count("was not checked") == 1


def test_unreadable_discovery_chain_is_reported(run: Run, api: StubApi, files: Path) -> None:
    proxy = {"Upstreams": [{"DestinationName": "db"}]}
    api.answer("/v1/agent/self", {})
    api.answer("/v1/catalog/service/consul", [])
    api.answer("/v1/agent/services", {"side": SIDECAR["Service"] | {"Proxy": proxy}})
    api.answer("/v1/discovery-chain/db", "Permission denied", status=403)
    result = run("migrate", "check", f"-http-addr={api.address}", f"-config-dir={files}")
    assert 'upstream "db": cannot read its discovery chain' in result.out


@pytest.mark.parametrize(
    ("ports", "address"),
    [
        ({"HTTPPort": 18500, "HTTPSPort": -1}, "127.0.0.9:18500"),
        ({"HTTPPort": -1, "HTTPSPort": 18501}, "https://127.0.0.9:18501"),
        ({}, "127.0.0.9:8500"),
    ],
)
def test_unreachable_server_is_named_with_the_local_agents_port(
    run, api, files, monkeypatch, ports, address
) -> None:
    monkeypatch.setattr(
        "cli.commands.migrate.consul_agent.probe_server", lambda at, _: f"{at} refuses"
    )
    api.answer("/v1/agent/self", {"Config": {}, "DebugConfig": ports})
    api.answer("/v1/catalog/service/consul", [{"Node": "s1", "Address": "127.0.0.9"}])
    out = run("migrate", "check", f"-config-dir={files}", f"-http-addr={api.address}").out
    assert f"{address}: cannot reach this Consul server's HTTP API: {address} " in " ".join(
        out.split()
    )


@pytest.mark.parametrize(("others", "role"), [(2, "true"), (3, "false")])
def test_settings_for_a_consul_servers_host_make_it_wait_for_the_cutover(
    run, api, files, others, role
):
    (files / "server.hcl").write_text("server = true bootstrap_expect = 3")
    api.answer("/v1/agent/self", {})
    api.answer("/v1/agent/members", [member("s", svcmesh="2.2.0", svcmesh_server="1")] * others)
    out = run("migrate", "check", f"-config-dir={files}", f"-http-addr={api.address}").out
    assert f"  server = {role}\n  bootstrap = false\n  bootstrap_expect = 0\n" in out


def test_client_is_told_the_default_policy_of_the_consul_leader(run, api, files):
    (files / "acl.hcl").write_text("acl { enabled = true }")
    debug = {"HTTPPort": int(api.address.partition(":")[2])}
    debug |= {"ACLsEnabled": True, "ACLDefaultPolicy": "deny"}
    api.answer("/v1/agent/self", {"DebugConfig": debug})
    api.answer("/v1/catalog/service/consul", [{"Node": "n1", "Address": "127.0.0.1"}])
    api.answer("/v1/status/leader", '"127.0.0.1:8300"')
    leader = {"Node": "n1", "ID": "1", "Address": "127.0.0.1:8300", "Leader": True, "Voter": True}
    api.answer("/v1/operator/raft/configuration", {"Servers": [leader]})
    out = run("migrate", "check", f"-config-dir={files}", f"-http-addr={api.address}").out
    assert 'default_policy = "deny" }: the Consul servers have it, so set it on this host' in out
