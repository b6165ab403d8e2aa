"""The agent process: startup output, signal handling and exit status."""

import json
import re
import signal
import socket
import subprocess
from pathlib import Path
from uuid import uuid4

import pytest

from tests.interop.processes import (
    PATIENCE_S,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop


def test_startup_banner_shows_identity_and_addresses(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.24.2", tmp_path, "-encrypt=AAECAwQFBgcICQoLDA0ODw==")
    with running(agent):
        node_id = agent.http("/v1/agent/self")["Config"]["NodeID"]
        wait_until(lambda: "==> Log data" in agent.output(), what=agent.output)
        opening = agent.output().partition("==> Log data")[0]
    rows = dict(line.strip().split(": ", 1) for line in opening.splitlines() if ": " in line)
    assert rows["Node ID"] == f"'{node_id}'"
    assert rows["Node name"] == "'n1'"
    assert rows["Datacenter"] == "'dc1'"
    assert rows["Server"] == "false (Bootstrap: false)"
    assert rows["Client Addr"] == "[127.0.24.2] (HTTP: 8500, HTTPS: -1, DNS: 8600)"
    assert rows["Cluster Addr"] == "127.0.24.2 (LAN: 8301)"
    assert rows["Encrypt"] == "Gossip: true, TLS-Outgoing: false, TLS-Incoming: false"


def test_dev_banner_has_a_working_dig_command_and_stays_json(tmp_path: Path) -> None:
    with running(Svcmesh("n1", "127.0.24.2", tmp_path, "-dev", "-log-json")) as agent:
        wait_until(lambda: "agent running!" in agent.output(), what=agent.output)
        text = "\n".join(json.loads(line)["@message"] for line in agent.output().splitlines())
        dig = [require_program("dig"), *re.findall(r"DNS: dig (.*)", text)[0].split(), "+short"]
        wait_until(
            lambda: subprocess.check_output(dig, text=True) == "127.0.24.2\n", what=agent.output
        )
    assert "Web UI: http://127.0.24.2:8500/ui/" in text
    assert "HTTPS: -1" not in text


def test_dev_agent_that_cannot_start_suggests_nothing_to_try(tmp_path: Path) -> None:
    with running(Svcmesh("n1", "127.0.24.2", tmp_path, "-dev")):
        second = Svcmesh("n2", "127.0.24.2", tmp_path, "-dev")
        assert second.process.wait(timeout=60) == 1
    assert "Try it" not in second.output()


def test_all_startup_output_is_json_with_log_json(tmp_path: Path) -> None:
    with running(
        Svcmesh("n1", "127.0.24.2", tmp_path, "-log-json", "-server", "-bootstrap")
    ) as agent:
        wait_until(lambda: "agent running!" in agent.output(), what=agent.output)
    messages = [json.loads(line)["@message"] for line in agent.output().splitlines()]
    assert any("Node name: 'n1'" in message for message in messages)


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        ((), "cannot listen on 127.0.25.2:8301 (tcp): Address already in use"),
        (("-bind", "127.0.25.3"), "cannot listen for DNS on udp 127.0.25.2:8600"),
        (("-bind", "127.0.25.3", "-dns-port=-1"), "127.0.25.2"),
    ],
    ids=["gossip", "dns", "http"],
)
def test_address_in_use_is_reported_in_one_line(
    tmp_path: Path, flags: tuple[str, ...], complaint: str
) -> None:
    first = Svcmesh("n1", "127.0.25.2", tmp_path)
    with running(first):
        second = Svcmesh("n2", "127.0.25.2", tmp_path, *flags)
        with killed_on_exit(second):
            assert second.process.wait(timeout=PATIENCE_S) == 1
            last = second.output().splitlines()[-1]
            assert last.startswith("==> Error starting agent: ")
            assert complaint in last
            assert f"(process {first.process.pid})" in last
            assert "Traceback" not in second.output()


def test_failed_join_exits_with_the_reason(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.26.2", tmp_path, "-join", "127.0.26.77")
    with killed_on_exit(agent):
        assert agent.process.wait(timeout=PATIENCE_S) == 1
        assert "joining failed: 127.0.26.77: " in agent.output()


def test_second_signal_exits_immediately(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.27.2", tmp_path)
    with running(agent):
        # Either signal starts a leave, which takes a second. Two identical signals could be
        # coalesced.
        agent.process.send_signal(signal.SIGINT)
        agent.process.send_signal(signal.SIGTERM)
        assert agent.process.wait(timeout=PATIENCE_S) == 1
        assert "leaving the cluster" in agent.output()
        assert "Graceful leave complete" not in agent.output()


def test_service_survives_a_kill_and_a_truncated_journal_line(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.28.2", tmp_path)
    with running(agent):
        agent.register(Name="web", Port=80)
        agent.kill()
    journal = tmp_path / "n1" / "registrations.journal"
    journal.write_bytes(journal.read_bytes() + b'0badc0de services/x {"name": "ha')
    again = Svcmesh("n1", "127.0.28.2", tmp_path)
    with running(again):
        assert list(again.http("/v1/agent/services")) == ["web"]
        wait_until(lambda: "discarded an incomplete last line" in again.output(), what=again.output)


@pytest.mark.parametrize("state", ["running", "stopping"])
@pytest.mark.parametrize("flags", [(), ("-server", "-bootstrap")], ids=["client", "server"])
def test_stopping_agent_imports_nothing(tmp_path, monkeypatch, flags, state):
    """A package downgrade removes the directory of the running agent's Python."""
    (systemctl := tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {state}\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    monkeypatch.setenv("NOTIFY_SOCKET", address := f"@{uuid4()}")
    settings = "-hcl=leave_on_terminate = false leave_on_shutdown = true"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        manager.settimeout(PATIENCE_S)
        with running(Svcmesh("n1", "127.0.24.2", tmp_path, settings, *flags)) as agent:
            while manager.recv(4096) != b"READY=1":
                pass
            assert agent.terminate() == 0
    _, stop = agent.output().split("Caught: signal=SIGTERM")
    assert ("Graceful leave" in stop) is (state == "stopping")
    assert re.findall(r"import time:.*", stop) == []
