"""Migrate a host of a real Consul cluster to svcmesh, and roll it back."""

import contextlib
import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.commands.migrate.host import host as migrate_host
from cli.errors import CommandError
from tests.interop.consul_agent import dev_server_command
from tests.interop.consul_host import CONSUL, HOST, SERVER, Host, http
from tests.interop.processes import Child, killed_on_exit, wait_until

pytestmark = pytest.mark.interop


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    host = Host(tmp_path)
    with killed_on_exit(Child(dev_server_command("server", SERVER), tmp_path / "server.log")):
        subprocess.run(["/bin/sh", "-c", host.start], check=True)
        try:
            wait_until(lambda: node_id() is not None, what="web-1 in Consul's catalog")
            yield host
        finally:
            host.end()


def node_id() -> str | None:
    """Return the node ID of `web-1` in Consul's catalog, or None if it is unavailable."""
    with contextlib.suppress(OSError):
        if (found := http(SERVER, "/v1/catalog/node/web-1")) is not None:
            return str(found["Node"]["ID"])
    return None


def is_passing(service: str) -> bool:
    """Return True if the Consul server lists a passing instance of `service`."""
    return bool(http(SERVER, f"/v1/health/service/{service}?passing"))


def change(path: str, body: object = None) -> None:
    http(HOST, f"/v1/agent/{path}", method="PUT", body=body)


def test_host_migration_and_rollback_preserve_registrations(host: Host, tmp_path: Path) -> None:
    change("service/register", {"Name": "worker", "Port": 81, "Check": {"TTL": "600s"}})
    change("check/pass/service:worker")
    before = node_id()
    command = [sys.executable, "-m", "svcmesh_cli", "agent", "-config-file", str(host.svcmesh)]
    agent = Child(command, tmp_path / "svcmesh.log")
    with killed_on_exit(agent):
        wait_until(lambda: " ready: " in agent.output(), what=agent.output)
        migration = host.migrate()
        assert migration.returncode == 0, migration.stderr + agent.output()
        assert "svcmesh" in http(HOST, "/v1/agent/self")["Member"]["Tags"]
        assert is_passing("worker")
        assert node_id() == before

        change("service/register", {"Name": "late", "Port": 82})
        change("service/deregister/worker")
        with pytest.raises(urllib.error.HTTPError, match="400") as rejection:
            change("service/register", {"Name": "db", "SocketPath": "/run/db"})
        rejection.value.close()
        change("check/register", {"Name": "ping", "H2PING": "127.0.0.1:1", "Interval": "1h"})
        rejected = host.migrate("-back")
        assert 'check "ping": H2PING is not supported before Consul 1.10' in rejected.stderr
        assert "version is unknown" not in rejected.stderr
        change("check/deregister/ping")

        metadata = tmp_path / "consul/server_metadata.json"
        metadata.write_text('{"last_seen_unix": 1}')
        rollback = host.migrate("-back")
        assert rollback.returncode == 0, rollback.stderr + agent.output()
        assert not metadata.exists()
    assert "svcmesh" not in http(HOST, "/v1/agent/self")["Member"]["Tags"]
    assert [*http(HOST, "/v1/agent/services")] == ["late"]
    wait_until(lambda: is_passing("late") and not is_passing("worker"), what="the catalog agrees")


def test_script_check_that_fails_only_under_svcmesh_rolls_the_host_back(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    args = ["/bin/sh", "-c", 'test -z "$SVCMESH_SANDBOX" || exit 2']
    check = {"args": args, "interval": "1s", "failures_before_critical": 100}
    settings = {"enable_local_script_checks": True, "service": {"name": "shop", "check": check}}
    for file in host.consul, host.svcmesh:
        file.write_text(json.dumps(json.loads(file.read_text()) | settings))
    host.end()
    subprocess.run(["/bin/sh", "-c", f"sleep 0.5; {host.start}"], check=True)
    wait_until(lambda: is_passing("shop"), what="the check passes under Consul")
    command = [sys.executable, "-m", "svcmesh_cli", "agent", "-config-file", str(host.svcmesh)]
    agent = Child(["env", "SVCMESH_SANDBOX=/drop-in.conf", *command], tmp_path / "svcmesh.log")
    with killed_on_exit(agent):
        wait_until(lambda: " ready: " in agent.output(), what=agent.output)
        monkeypatch.setattr("cli.commands.migrate.migrate_host.TAKEOVER_TIMEOUT_S", 15.0)
        flags = [f"-config-file={host.svcmesh}", f"-stop={host.stop}", f"-start={host.start}"]
        with pytest.raises(CommandError, match='check "service:shop" is critical, and was passing'):
            migrate_host.main(flags, standalone_mode=False)
    assert "svcmesh" not in http(HOST, "/v1/agent/self")["Member"]["Tags"]
