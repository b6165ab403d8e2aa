"""Tests for how `svcmesh agent` and `svcmesh validate` load the configuration."""

import asyncio
import json
import signal
import sys
from pathlib import Path
from types import ModuleType

import pytest

from svcmesh.config import AgentConfig
from tests.cli.conftest import Run
from tests.svcmesh.net.tls.certificates import make_certificate


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[AgentConfig]:
    """Replace the agent process with a stub that records its configuration and returns 7."""
    configs: list[AgentConfig] = []

    def run_process(config: AgentConfig) -> int:
        configs.append(config)
        return 7

    process = ModuleType("svcmesh.agent.process")
    process.__dict__["run"] = run_process
    monkeypatch.setitem(sys.modules, "svcmesh.agent.process", process)
    # The ports may be in use.
    monkeypatch.setattr("cli.commands.agent.listen_early", lambda _: None)
    return configs


def test_all_flag_forms_reach_the_agent_and_its_exit_code_is_returned(
    run: Run, started: list[AgentConfig]
) -> None:
    result = run(
        "agent", "-data-dir", "/tmp/x", "-server=true", "--node=n1", "-bind=127.0.0.2",
        "-retry-join", "a", "-retry-join=b", "-http-port", "-1", "-rejoin=false",
        "-node-meta=k:v", "-retry-interval=5s", "-bootstrap-expect", "3",
    )  # fmt: skip
    assert (result.status, result.out, result.err) == (7, "", "")
    (config,) = started
    assert (config.server, config.node_name, config.bind_addr) == (True, "n1", "127.0.0.2")
    assert config.retry_join == ("a", "b")
    assert (config.ports.http, config.rejoin_after_leave, config.bootstrap_expect) == (-1, False, 3)
    assert (config.node_meta, config.retry_interval_s) == ({"k": "v"}, 5.0)


def test_dev_mode_needs_no_other_flags(run: Run, started: list[AgentConfig]) -> None:
    assert run("agent", "-dev").status == 7
    assert started[0].dev


def test_agent_prepares_for_being_pid_1(
    run: Run, started: list[AgentConfig], monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    monkeypatch.setattr(
        "cli.commands.agent.fork_if_init",
        lambda forwarded: calls.append((set(forwarded), len(started))),
    )
    run("agent", "-dev")
    assert calls == [({signal.SIGINT, signal.SIGTERM, signal.SIGHUP}, 0)]


def test_config_files_and_directories_apply_in_command_line_order(
    run: Run, started: list[AgentConfig], tmp_path: Path
) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "a.json").write_text('{"node_name": "folder", "datacenter": "folder"}')
    (tmp_path / "b.json").write_text('{"node_name": "file"}')
    directory, file = f"-config-dir={tmp_path}/conf", f"-config-file={tmp_path}/b.json"
    run("agent", "-dev", directory, file)
    run("agent", "-dev", file, directory)
    assert [(c.node_name, c.datacenter) for c in started] == [
        ("file", "folder"), ("folder", "folder"),
    ]  # fmt: skip


def test_unsupported_flags_cause_a_warning_or_an_error(
    run: Run, started: list[AgentConfig]
) -> None:
    assert run("agent", "-dev", "-raft-protocol", "3").status == 7
    assert [warning.split()[0] for warning in started[0].warnings] == ["-raft-protocol"]
    result = run("agent", "-dev", "-segment", "x")
    assert result.status == 1
    assert result.err.startswith("==> -segment: ")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        # Messages copied from Consul.
        (("-dev", "foo", "bar"), "==> Unexpected extra arguments: [foo bar]"),
        (
            ("-config-file", "nofile.json"),
            "==> config: Open failed on nofile.json. open nofile.json: no such file or directory",
        ),
        (("-dev", "-bootstrap-expect=2"), "==> 'bootstrap_expect > 0' not allowed in dev mode"),
        # Messages specific to svcmesh.
        (
            (),
            "==> data_dir cannot be empty: pass -data-dir or -config-dir, "
            "or try svcmesh with `svcmesh agent -dev`",
        ),
        (
            ("-dev", "-http-port=x"),
            '==> invalid value "x" for flag -http-port: expected int',
        ),
    ],
)
def test_invalid_configuration_prints_a_one_line_error(
    run: Run, started: list[AgentConfig], args: tuple[str, ...], text: str
) -> None:
    result = run("agent", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")
    assert started == []


def test_unknown_flag_is_reported_with_the_usage(run: Run, started: list[AgentConfig]) -> None:
    result = run("agent", "-dev", "-bogus")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith("flag provided but not defined: -bogus\n\nUsage: svcmesh agent")


# -- validate ---------------------------------------------------------------------------------


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    conf = tmp_path / "conf.d"
    conf.mkdir()
    (conf / "ok.json").write_text(
        '{"data_dir": "/tmp/x", "bind_addr": "127.0.0.5", "raft_protocol": 3}'
    )
    return tmp_path


def test_validate_confirms_a_valid_configuration_unless_quiet(run: Run, folder: Path) -> None:
    result = run("validate", "conf.d")
    assert (result.status, result.out) == (0, "Configuration is valid!\n")
    assert result.err.startswith("conf.d/ok.json: raft_protocol is ignored: ")
    assert run("validate", "conf.d/ok.json").status == 0
    assert run("validate", "-quiet", "conf.d").out == ""


def test_validate_errors_match_consul(run: Run, folder: Path) -> None:
    (folder / "bad.json").write_text("{")
    (folder / "unk.json").write_text('{"no_such_option": 1}')
    (folder / "tls.json").write_text(
        '{"data_dir": "/tmp/x", "bind_addr": "127.0.0.5", "ca_file": "/no/ca.pem"}'
    )
    for args, text in (
        ((), "Must specify at least one config file or directory"),
        (
            ("bad.json",),
            "Config validation failed: failed to parse bad.json: unexpected end of JSON input",
        ),
        (
            ("unk.json",),
            "Config validation failed: failed to parse unk.json: 1 error occurred:\n"
            "\t* invalid config key no_such_option",
        ),
        (
            ("none",),
            "Config validation failed: config: Open failed on none. "
            "open none: no such file or directory",
        ),
        (
            ("tls.json",),
            "Config validation failed: ca_file: /no/ca.pem: No such file or directory",
        ),
    ):
        result = run("validate", *args)
        assert (result.status, result.out, result.err) == (1, "", f"{text}\n")


def test_validate_warns_if_a_server_has_a_client_certificate(
    run: Run, folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make_certificate(folder, "ca")
    make_certificate(folder, "own", issuer="ca", names=("client.dc1.consul",), days=(-1, 90))
    tls = 'ca_file = "ca.pem" cert_file = "own.pem" key_file = "own.key"'
    (folder / "a.hcl").write_text(f'data_dir = "/x" {tls} verify_server_hostname = true')
    assert run("validate", "a.hcl").status == 0
    assert caplog.text == ""
    (folder / "b.hcl").write_text("server = true")
    assert run("validate", "a.hcl", "b.hcl").status == 0
    assert "is for client.dc1.consul, not for server.dc1.svcmesh" in caplog.text


@pytest.mark.parametrize(
    ("settings", "status"),
    [
        ('cert_file = "no.pem" key_file = "no.key"', 0),
        ('server = true ca_key_file = "old.key" verify_server_hostname = true', 0),
        ('tls { https { cert_file = "a.hcl" key_file = "no.key" } }', 1),
        ('cert_file = "old.pem" key_file = "old.key"', 2),
    ],
)
def test_consul_validate_warns_of_missing_tls_files_and_checks_the_others(
    run, folder, monkeypatch, settings, status
):
    make_certificate(folder, "old", days=(-2, -1))
    (folder / "a.hcl").write_text(f'data_dir = "/x" ca_file = "no-ca.pem" {settings}')
    assert run("validate", "a.hcl").status == 1
    monkeypatch.setattr("sys.argv", ["/usr/local/bin/consul"])
    result = run("validate", "a.hcl")
    assert (result.status, result.err.count("ca_file: no-ca.pem is missing")) == (status, 1)
    monkeypatch.setenv("MAINPID", "7")
    assert run("validate", "a.hcl").status == 1


def test_validate_exits_with_2_for_an_expired_certificate(run: Run, folder: Path) -> None:
    make_certificate(folder, "old", days=(-2, -1))
    (folder / "tls.json").write_text(
        json.dumps({"data_dir": "/x", "cert_file": "old.pem", "key_file": "old.key"})
    )
    result = run("validate", "tls.json")
    assert (result.status, result.out) == (2, "")
    assert result.err.endswith("Expired: old.pem\n")


def test_invalid_configuration_exits_with_78_under_systemd(
    run: Run, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (folder / "bad.json").write_text("{")
    assert run("agent", "-config-file=bad.json").status == 1
    monkeypatch.setenv("NOTIFY_SOCKET", str(folder / "socket"))
    assert run("agent", "-config-file=bad.json").status == 78


def test_only_failures_of_the_agent_itself_ask_systemd_for_a_restart(
    run: Run, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    late_address = "agent", "-data-dir=data", '-bind={{ GetInterfaceIP "late0" }}'
    assert run(*late_address).status == 1
    monkeypatch.setenv("NOTIFY_SOCKET", str(folder / "socket"))
    result = run(*late_address)
    assert (result.status, "bind_addr" in result.err) == (75, True)
    assert run("agent", "-log-levle=debug").status == 1

    monkeypatch.setattr("cli.commands.agent.load_config", lambda *_: 1 / 0)
    result = run("agent")
    assert (result.status, "ZeroDivisionError" in result.err) == (75, True)


@pytest.mark.parametrize(
    ("error", "status"), [(asyncio.CancelledError, 75), (KeyboardInterrupt, 130)]
)
def test_stray_cancellation_asks_systemd_for_a_restart_but_an_interrupt_does_not(
    run: Run, folder: Path, monkeypatch: pytest.MonkeyPatch, error: type[BaseException], status: int
) -> None:
    def fail(*_: object) -> None:
        raise error

    monkeypatch.setenv("NOTIFY_SOCKET", str(folder / "socket"))
    monkeypatch.setattr("cli.commands.agent.load_config", fail)
    assert run("agent").status == status


def test_doctor_without_an_agent_says_how_to_start_one(run: Run) -> None:
    assert "Is the agent running?" in run("doctor", "-http-addr=127.0.0.1:1").err


def test_kv_set_suggests_put(run: Run) -> None:
    assert "Did you mean put?" in run("kv", "set", "a", "1").err
