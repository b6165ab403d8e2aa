"""What must work on Windows. `make test-windows` runs this file with a Windows Python under Wine.

It uses only the installed package, so it needs none of the other test modules.
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

import click
import psutil
import pytest
from dnslib import DNSRecord
from svcmesh_cli.groups import UNIX_COMMANDS, LazyGroup
from svcmesh_cli.root import ROOT

import svcmesh.testing.agent
from svcmesh.client import Client, Registration
from svcmesh.testing import AgentStartError, dev_agent
from svcmesh.testing.fixtures import svcmesh_agent, svcmesh_config  # noqa: F401 -- fixtures

pytestmark = [
    pytest.mark.platforms,
    pytest.mark.skipif(sys.platform != "win32", reason="run this with `make test-windows`"),
]

PROGRAM = Path(sys.executable).with_name("svcmesh.exe")
EVERY_BYTE = bytes(range(256)) + b"\r\n"
"""Text mode would change the line endings, and stop reading at Ctrl-Z."""


@pytest.fixture(scope="module")
def agent():
    with dev_agent(
        "enable_script_checks = true connect { enabled = true }", timeout_s=120
    ) as agent:
        yield agent
        assert "Traceback" not in agent.log()


@pytest.fixture
def run(agent, tmp_path, monkeypatch):
    """A function that runs a command in `tmp_path`, checks its status, and returns its output."""
    monkeypatch.chdir(tmp_path)

    def run(line, status=0):
        result = subprocess.run(
            [PROGRAM, *line.split()], env=os.environ | agent.env, capture_output=True, timeout=120
        )
        output = result.stdout + result.stderr
        assert (result.returncode, b"Traceback" in output) == (status, False), output.decode()
        return output.decode(errors="surrogateescape")

    return run


def has_process(agent):
    commands = (process.info["cmdline"] or () for process in psutil.process_iter(["cmdline"]))
    return any(f"-http-port={agent.http_port}" in command for command in commands)


def wait_until(condition):
    deadline_at = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline_at
        time.sleep(0.1)
    return result


def get(agent, path):
    with urlopen(agent.address + path, timeout=30) as response:
        return response.read()


def importable_commands(group, prefix=""):
    for name in group.entries.keys() - {path.removeprefix(prefix) for path in UNIX_COMMANDS}:
        yield prefix + name
        if isinstance(command := group.get_command(click.Context(group), name), LazyGroup):
            yield from importable_commands(command, f"{prefix}{name} ")


def test_every_command_that_is_not_refused_can_be_imported():
    assert {"snapshot save", "join-token", "migrate status"} <= set(importable_commands(ROOT))


def test_registered_service_is_checked_and_resolves(agent, run):
    checks = [
        {"http": f"{agent.address}/v1/status/leader", "interval": "1s"},
        {"tcp": f"127.0.0.1:{agent.http_port}", "interval": "1s"},
    ]
    definition = {"service": {"name": "web", "port": 80, "checks": checks}}
    Path("web.json").write_text(json.dumps(definition, indent=2))
    run("services register web.json")
    wait_until(lambda: json.loads(get(agent, "/v1/health/service/web?passing")))
    for is_tcp in (False, True):
        response = DNSRecord.question("web.service.consul").send(
            "127.0.0.1", agent.dns_port, tcp=is_tcp, timeout=30
        )
        assert str(DNSRecord.parse(response).a.rdata) == "127.0.0.1"
    assert "127.0.0.1" in run("resolve web")
    assert "web" in run("why web")


@pytest.mark.parametrize(
    ("check", "reason"),
    [
        ({"tcp": "127.0.0.1:1"}, "connection refused"),
        ({"http": "http://127.0.0.1:1"}, "connection refused"),
        ({"args": ["cmd", "/c", "exit"]}, "not supported on Windows"),
    ],
)
def test_failing_check_gives_the_reason(agent, run, check, reason):
    definition = {"service": {"name": "bad", "check": check | {"interval": "1s"}}}
    Path("bad.json").write_text(json.dumps(definition))
    run("services register bad.json")
    try:
        wait_until(lambda: reason in get(agent, "/v1/health/checks/bad").decode())
    finally:
        run("services deregister -id=bad")


def test_snapshot_restores_a_binary_value(agent, run):
    Path("value").write_bytes(EVERY_BYTE)
    run("kv put binary @value")
    run("snapshot save backup.snap")
    run("snapshot save backup.snap")
    assert "Index" in run("snapshot inspect backup.snap")
    run("kv delete binary")
    run("snapshot restore backup.snap")
    assert run("kv get binary").encode(errors="surrogateescape") == EVERY_BYTE + b"\n"


def test_text_outside_the_code_page_is_printed(run):
    run("kv put 東京 大阪")
    assert run("kv get -recurse 東京") == "東京:大阪\n"
    assert json.loads(run("kv export 東京"))[0]["key"] == "東京"


def test_certificate_files_are_written_and_replaced(run):
    run("tls ca create")
    run("tls cert create -server")
    Path("mesh").mkdir()
    for _ in range(2):
        run("connect cert -service=web -dir=mesh -once")
    files = list(Path().rglob("*.pem"))
    assert len(files) == 7
    assert not any(b"\r" in file.read_bytes() for file in files)


def test_validate_reads_a_file_with_windows_line_endings(run):
    Path("agent.hcl").write_bytes(b'data_dir = "data" # a comment\r\nbind_addr = "127.0.0.1"\r\n')
    assert "valid" in run("validate agent.hcl")


def test_doctor_reports_only_that_the_mesh_has_no_acls(run):
    output = run("doctor", status=2)
    assert "access control: is disabled" in output
    assert "1 problem" in output


def test_envoy_bootstrap_is_printed(run):
    definition = {"service": {"name": "db", "port": 1, "connect": {"sidecar_service": {}}}}
    Path("db.json").write_text(json.dumps(definition))
    run("services register db.json")
    try:
        output = run("connect envoy -sidecar-for=db -bootstrap -grpc-addr=127.0.0.1:8502")
    finally:
        run("services deregister -id=db")
    assert "static_resources" in output


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("members", "alive"),
        ("info", "raft"),
        ("changes", "test"),
        ("catalog nodes", "test"),
        ("operator raft list-peers", "leader"),
        ("connect ca get-config", "Provider"),
        ("watch -type=nodes", '"Node": "test"'),
        ("debug -duration=10s -interval=5s -output=report", "report.tar.gz"),
        ("reload", "reload"),
        ("keygen", "="),
        ("simulate -members=8 -out=charts event", "members"),
    ],
)
def test_command_works(run, line, expected):
    assert expected in run(line)


@pytest.mark.parametrize("path", ["/ui/", "/v1/agent/metrics", "/v1/agent/host", "/v1/agent/self"])
def test_endpoint_that_reads_from_the_system_responds(agent, path):
    assert get(agent, path)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("agent -data-dir=data -bind=127.0.0.1", "without -dev does not run on Windows, because"),
        ("lock key program", "does not run on Windows, because"),
        ("watch -type=nodes program", "does not run on Windows, because"),
        ("connect envoy -sidecar-for=web", "does not run on Windows, because"),
        ("members -http-addr=unix:///agent.sock", "Unix sockets are not supported on Windows"),
        ("members -http-addr=127.0.0.1:1", "connection refused"),
    ],
)
def test_failing_command_gives_the_reason(run, line, reason):
    assert reason in run(line, status=1)


def test_client_holds_a_lock_and_finds_its_own_service(agent):
    with (
        Client(agent.address) as client,
        client.register(Registration("api", port=81)),
        client.lock("leader"),
    ):
        assert wait_until(lambda: json.loads(get(agent, "/v1/health/service/api?passing")))


def test_pytest_fixture_gives_the_client_its_own_agent(svcmesh_agent):  # noqa: F811
    with Client() as client, client.register(Registration("own", port=82)):
        assert b"own" in get(svcmesh_agent, "/v1/agent/services")


@pytest.mark.parametrize("is_external", [False, True])
def test_dev_agent_leaves_no_process_or_file(is_external, monkeypatch):
    if is_external:
        monkeypatch.setattr(svcmesh.testing.agent, "find_spec", lambda _: None)
        monkeypatch.setenv("PATH", str(PROGRAM.parent), prepend=os.pathsep)
    with dev_agent(timeout_s=120) as agent:
        assert json.loads(get(agent, "/v1/status/leader"))
        assert has_process(agent)

    # A connection would prove nothing, because Wine can keep a dead process's socket listening.
    wait_until(lambda: not has_process(agent))
    assert is_external or not agent.log_path.parent.exists()


def test_dev_agent_reports_invalid_settings():
    with pytest.raises(AgentStartError, match="no_such_setting"), dev_agent("no_such_setting = 1"):
        pass


def test_second_agent_cannot_take_the_ports_of_the_first(agent, run):
    output = run(f"agent -dev -dns-port={agent.dns_port}", status=1)
    assert f"port {agent.dns_port} (DNS)" in output


def test_agent_serves_dns_on_every_address_until_ctrl_c(tmp_path):
    # Only a console can send Ctrl-C, so the agent raises the signal itself.
    script = (
        "import os, signal, sys, threading; from svcmesh_cli.main import main;"
        "pipe = os.dup(0); os.dup2(os.open(os.devnull, os.O_RDONLY), 0);"
        f"interrupt = lambda: (os.read(pipe, 1), signal.raise_signal({signal.SIGINT}));"
        "threading.Thread(target=interrupt, daemon=True).start(); sys.exit(main())"
    )
    log = tmp_path / "agent.log"
    command = [sys.executable, "-P", "-c", script, "agent", "-dev", "-client=0.0.0.0"]
    command.append(f"-log-file={tmp_path}/file")
    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output) as process,
    ):
        wait_until(lambda: b"agent running!" in log.read_bytes() or process.poll() is not None)
        response = DNSRecord.question("consul.service.consul").send("127.0.0.1", 8600, timeout=30)
        assert DNSRecord.parse(response).header.qr
    assert (process.returncode, b"signal=SIGINT" in log.read_bytes()) == (0, True), log.read_text()
