"""`svcmesh migrate host` on a host whose svcmesh directory has no configuration."""

import json
from types import SimpleNamespace

import pytest

from cli.commands.migrate import consul_agent, host, prepare, process_control
from svcmesh.config import load_config
from svcmesh.migration.host import preflight
from svcmesh.migration.host.config_copy import INCOMPLETE_FILE
from tests.cli.migrate.consul_agent import SERVICES
from tests.cli.migrate.helpers import member
from tests.svcmesh.migration.host.recorded import write_consul_dir
from tests.svcmesh.migration.host.running_consul import CONSUL_1_8
from tests.svcmesh.net.tls.certificates import make_certificate

KEY = "lQEVY0ceVlwDJFTV+UylEQu4ar2wtKp0MXoYlpxxvw8="
PEER = {"Node": "web-1", "ID": "1", "Address": "127.0.0.1:8300", "Leader": True, "Voter": True}


class Host:
    """A host with systemd. The stub API is both its Consul agent and the Consul leader."""

    def __init__(self, folder, api, run):
        self._api, self._run = api, run
        self.source, self.target = folder / "consul.d", folder / "svcmesh.d"
        self.source.mkdir()
        (self.target / "examples").mkdir(parents=True)
        self.consul_dir = write_consul_dir(folder / "consul", checks=())
        port = int(api.address.partition(":")[2])
        self.settings = {
            "node_name": "web-1", "bind_addr": "127.0.0.1", "ports": {"http": port},
            "data_dir": str(self.consul_dir),
        }  # fmt: skip
        self.debug = CONSUL_1_8 | {
            "DataDir": str(self.consul_dir), "HTTPPort": port, "Datacenter": "dc1",
        }  # fmt: skip
        self.flags, self.leader, self.members, self.pid = [], {}, [], "1"
        api.answer("/v1/catalog/service/consul", [{"Node": "s1", "Address": "127.0.0.1"}])
        api.answer("/v1/status/leader", '"127.0.0.1:8300"')
        api.answer("/v1/operator/raft/configuration", {"Servers": [PEER]})
        api.answer("/v1/agent/services", SERVICES)
        api.answer("/v1/agent/checks", {})

    def cmdline(self):
        return ["consul", "agent", f"-config-dir={self.source}", *self.flags]

    def migrate(self, *flags):
        (self.source / "consul.json").write_text(json.dumps(self.settings))
        self._api.answer("/v1/agent/members", self.members)
        self._api.answers["/v1/agent/self"] = []
        about = {"NodeName": "web-1", "Datacenter": "dc1", "Server": "server" in self.settings}
        for debug in self.debug, self.debug | {"ServerMode": True} | self.leader, self.debug:
            itself = {"Config": about, "DebugConfig": debug, "Member": {"Tags": {}}}
            self._api.then("/v1/agent/self", itself)
        return self._run("migrate", "host", f"-config-dir={self.target}", *flags)

    def config(self, *flags):
        result = self.migrate(*flags)
        assert (result.status, result.err) == (0, "")
        return load_config({}, [self.target])

    def refusal(self, *flags):
        before = sorted(self.target.iterdir())
        result = self.migrate(*flags)
        assert (result.status, sorted(self.target.iterdir())) == (1, before)
        return result.err

    def use_tls(self, name):
        make_certificate(self.source, "ca")
        make_certificate(self.source, "agent", issuer="ca", names=[name])
        files = {"ca_file": "ca.pem", "cert_file": "agent.pem", "key_file": "agent.key"}
        self.settings |= {key: str(self.source / file) for key, file in files.items()}
        self.leader |= {"VerifyServerHostname": True, "VerifyIncomingRPC": True}


@pytest.fixture
def web(tmp_path, api, run, monkeypatch):
    web = Host(tmp_path, api, run)
    monkeypatch.setattr(process_control, "RUNTIME_UNITS", tmp_path)
    monkeypatch.setattr(process_control, "_systemctl", lambda *_: web.pid)
    monkeypatch.setattr(prepare.psutil, "Process", lambda _: SimpleNamespace(cmdline=web.cmdline))
    monkeypatch.setattr(preflight, "OWN_DATA_DIR", str(tmp_path / "own"))
    monkeypatch.setattr(consul_agent, "HTTP_PORT", 0)
    monkeypatch.setattr(consul_agent, "HTTPS_PORT", 0)
    monkeypatch.setattr(host, "_migrate", lambda *_: 0)
    return web


def svcmesh_servers(count, status=1):
    return [member(f"s{n}", status, svcmesh="2.2.0", svcmesh_server="1") for n in range(count)]


def test_configuration_has_consuls_files_and_flags_and_the_leaders_settings(web, api, tmp_path):
    web.settings |= {"acl": {"enabled": True}, "log_level": "warn"}
    web.flags = ["-log-level=debug", "-data-dir=/opt/consul"]
    web.leader = {"ACLsEnabled": True, "ACLDefaultPolicy": "deny", "ACLEnableKeyListPolicy": True}
    web.leader["PrimaryDatacenter"] = "dc0"
    config = web.config("-token=MANAGEMENT")
    assert (config.log_level.lower(), config.primary_datacenter) == ("debug", "dc0")
    assert (config.acl.default_policy, config.acl.enable_key_list_policy) == ("deny", True)
    assert (config.data_dir, config.consul.data_dir) == (tmp_path / "own", web.consul_dir)
    assert [f"{one.host}:{one.port}" for one in config.consul.servers] == [api.address]
    assert (config.domain, config.leave_on_terminate) == ("consul.", False)
    assert not any("MANAGEMENT" in path.read_text() for path in web.target.glob("*.*"))

    (web.target / prepare.BLOCK_FILE).unlink()
    assert not load_config({}, [web.target]).consul.is_coexisting


@pytest.mark.parametrize("setting", ["file", "flag"])
def test_consuls_own_domain_is_kept(web, setting):
    if setting == "file":
        web.settings["domain"] = "corp."
    else:
        web.flags, web.debug["DNSDomain"] = ["-domain=corp."], "corp."
    assert web.config().domain == "corp."


@pytest.mark.parametrize("setting", ["file", "flag"])
def test_agent_does_not_write_consuls_log_and_pid_files(web, setting):
    if setting == "file":
        web.settings |= {"log_file": "/var/log/consul/", "pid_file": "/run/consul/pid"}
    else:
        web.flags = ["-log-file=/var/log/consul/", "-pid-file=/run/consul/pid"]
    assert "Consul's log_file is not carried over" in web.migrate().out
    config = web.config()
    assert (config.log_file, config.pid_file) == ("", None)


@pytest.mark.parametrize(
    ("is_consul_server", "members", "flags", "role"),
    [
        (False, [], [], (False, 0)),
        (False, svcmesh_servers(2), ["-bootstrap-expect=3"], (True, 3)),
        (True, [*svcmesh_servers(2), member("c", role="consul")], [], (True, 0)),
        (True, svcmesh_servers(3), [], (False, 0)),
        (True, svcmesh_servers(3, status=4), [], (True, 0)),
        (True, [], ["-bootstrap-expect=1"], (True, 1)),
    ],
)
def test_host_becomes_a_server_by_the_flag_or_for_lack_of_others(
    web, is_consul_server, members, flags, role
):
    web.settings |= {"server": True, "bootstrap_expect": 3} if is_consul_server else {}
    web.members = members
    config = web.config(*flags)
    assert (config.server, config.bootstrap_expect or int(config.bootstrap)) == role


def test_bootstrap_expect_that_would_do_harm_is_refused(web):
    web.members = svcmesh_servers(1)
    assert "second Raft cluster" in web.refusal("-bootstrap-expect=1")
    web.settings["server"] = True
    assert "one of several first svcmesh servers" in web.refusal("-bootstrap-expect=2")
    assert "expected at least 1" in web.refusal("-bootstrap-expect=0")


def test_existing_configuration_is_used_as_it_is(web):
    assert not web.config().server
    web.settings["log_level"] = "trace"
    assert web.config().log_level.lower() == "info"
    assert "set server = true and bootstrap_expect = 3 there" in web.refusal("-bootstrap-expect=3")
    assert web.migrate("-dry-run").out.startswith("Would use the existing configuration")


def test_command_can_be_repeated_with_the_same_flag(web):
    for _ in range(2):
        assert web.config("-bootstrap-expect=1").server


def test_dry_run_shows_the_files_without_secrets_and_writes_nothing(web, api):
    web.settings["acl"] = {"tokens": {"agent": "AGENT-SECRET"}}
    web.flags = [f"-encrypt={KEY}", "-pid-file=/run/consul.pid"]
    (web.source / "root.token").touch(0o600)
    result = web.migrate("-dry-run")
    assert (result.status, result.err) == (0, "")
    assert f"  {web.target}/consul.json\n" in result.out
    assert f'{prepare.SETTINGS_FILE}:\n  encrypt = "***"\n' in result.out
    assert f"no setting names it: {web.source}/root.token" in result.out
    assert "pid_file is not carried over" in result.out
    assert result.out.endswith("web-1 can be migrated. Nothing was changed\n")
    assert (KEY in result.out, "AGENT-SECRET" in result.out) == (False, False)
    assert [path.name for path in web.target.iterdir()] == ["examples"]
    assert {request.method for request in api.requests} == {"GET"}


def test_dry_run_does_not_pass_a_host_whose_port_the_sandbox_forbids(web, monkeypatch):
    monkeypatch.setattr(process_control.SystemdUnit, "is_sandboxed", lambda _: True)
    web.settings["ports"]["dns"] = 53
    result = web.migrate("-dry-run")
    assert "ports.dns: to bind port 53" in result.err
    assert "web-1 can be migrated once you have resolved the warnings." in result.out


def test_dry_run_reports_obstacles(web, api):
    web.settings["server"] = True
    assert "Consul would lose its quorum" in web.refusal("-dry-run", "-bootstrap-expect=1")
    api.answer("/v1/agent/services", SERVICES | {"gw": {"ID": "gw", "Kind": "mesh-gateway"}})
    assert "is a mesh-gateway" in web.refusal("-dry-run")
    assert "cannot be combined" in web.refusal("-dry-run", "-back")


def test_settings_from_a_second_source_are_not_dropped(web):
    web.flags = ["-config-file=/etc/main.hcl"]
    assert "write the configuration yourself" in web.refusal()


@pytest.mark.parametrize("name", ["zz_local.hcl", prepare.SETTINGS_FILE, prepare.BLOCK_FILE])
def test_consul_file_that_would_override_the_added_settings_is_refused(web, name):
    (web.source / name).write_text("")
    assert f"{name} must be renamed" in web.refusal()


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("/v1/status/leader", "on all Consul servers"),
        ("/v1/catalog/service/consul", "was not checked"),
        ("/v1/operator/raft/configuration", "management token"),
    ],
)
def test_nothing_is_written_if_consul_cannot_be_queried(web, api, path, reason):
    api.answer(path, "Permission denied", status=403)
    assert reason in web.refusal()


def test_nothing_is_written_without_a_running_unit_or_an_absolute_data_dir(web):
    web.debug["DataDir"] = "data"
    assert "data_dir is not an absolute path" in web.refusal()
    web.pid = "0"
    assert "pass -unit=NAME" in web.refusal()


def test_interrupted_copy_is_not_taken_for_a_configuration(web):
    (web.target / INCOMPLETE_FILE).touch()
    assert "was interrupted" in web.refusal()


def test_auto_encrypt_needs_a_certificate_first(web):
    make_certificate(web.source, "ca")
    web.settings |= {"auto_encrypt": {"tls": True}, "ca_file": f"{web.source}/ca.pem"}
    assert "needs a certificate of its own" in web.refusal()


def test_client_host_becomes_a_server_only_with_a_server_certificate(web):
    web.use_tls("client.dc1.consul")
    assert f"Put one in {web.target}/agent.pem" in web.refusal("-bootstrap-expect=1")
    for name in "agent.pem", "agent.key":
        (web.target / name).write_text("the operator's")
    tls = web.config("-bootstrap-expect=1").tls
    assert (tls.verify_server_hostname, tls.internal_rpc.verify_incoming) == (True, True)
    assert str(tls.internal_rpc.cert_file) == f"{web.target}/agent.pem"


@pytest.mark.parametrize(("name", "settings"), [("client", {}), ("server", {"server": True})])
def test_host_that_keeps_its_role_keeps_its_certificate(web, name, settings):
    web.use_tls(f"{name}.dc1.consul")
    web.settings |= settings
    assert web.config().server is bool(settings)


def test_client_certificate_suffices_for_a_server_without_verify_server_hostname(web):
    web.use_tls("client.dc1.consul")
    web.leader["VerifyServerHostname"] = False
    assert web.config("-bootstrap-expect=1").tls.internal_rpc.verify_incoming
