"""Lookup statistics with real agents, the CLI and Chromium, and beside the previous release."""

import asyncio
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.dnsserver.fakes import query
from tests.interop.browser import Browser
from tests.interop.processes import PATIENCE_S, Svcmesh, running, wait_until
from tests.interop.releases import PREVIOUS_RELEASE, earlier_release
from tests.support.patience import until
from tests.svcmesh.agent.xds_client import XdsClient

pytestmark = pytest.mark.interop

ADDRESS = "127.0.151."
SERVER = ("-server", "-bootstrap-expect=1")
JOIN = (f"-retry-join={ADDRESS}1", "-retry-interval=1s")
HOSTILE = "<img src=x onerror=alert(1)>"


def resolve(agent: Svcmesh, name: str) -> int:
    """Send a DNS query and return the number of answers."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(PATIENCE_S)
        client.sendto(query(f"{name}.consul"), (agent.address, 8600))
        return int.from_bytes(client.recv(4096)[6:8], "big")


def cli(agent: Svcmesh, command: str, *arguments: str) -> str:
    address = f"-http-addr={agent.address}:8500"
    line = [sys.executable, "-m", "svcmesh_cli", command, address, *arguments]
    done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE_S)
    return done.stdout + done.stderr


def rows(agent: Svcmesh) -> set[tuple[Any, ...]]:
    found = agent.http("/v1/lookups")["Lookups"]
    return {(row["Name"], row["Node"], row["Protocol"], row["Count"]) for row in found}


async def subscribe(agent: Svcmesh, name: str) -> None:
    connect = asyncio.get_running_loop().create_connection
    transport, client = await connect(lambda: XdsClient(name), agent.address, 8502)
    await until(lambda: name.encode() in client.received)
    transport.abort()


def test_doctor_and_web_ui_name_the_clients_of_an_outage_and_of_a_retired_service(
    tmp_path: Path,
) -> None:
    s1 = Svcmesh("s1", f"{ADDRESS}1", tmp_path, *SERVER)
    app = Svcmesh("app-1", f"{ADDRESS}2", tmp_path, "-ui", "-grpc-port=8502", *JOIN)
    with running(s1, app), Browser(tmp_path) as browser:
        check = {"CheckID": "db", "TTL": "1h", "Status": "passing"}
        s1.register(Name="db", Port=5432, Check=check)
        for name in ("legacy", "idle", "grpc"):
            s1.register(Name=name, Port=80)
        app.wait_until_synced()
        wait_until(lambda: "grpc" in app.http("/v1/catalog/services"), what="services replicate")
        assert [resolve(app, name) for name in ["db.service"] * 5 + ["legacy.service"]] == [1] * 6
        resolve(s1, f"{HOSTILE}.db.service")
        asyncio.run(subscribe(app, "grpc"))
        page = browser.open(f"http://{app.address}:8500/ui/dc1/services/idle")
        page.wait_for("No client has looked up this service.", "Lookups are known since")
        cli(app, "why", "idle")
        expected = {
            ("db", "app-1", "dns", 5),
            ("legacy", "app-1", "dns", 1),
            ("grpc", "app-1", "xds", 1),
            (f"{HOSTILE}.db", "s1", "dns", 1),
        }
        wait_until(lambda: rows(app) == expected, what=lambda: str(rows(app)))

        s1.http("/v1/agent/check/fail/db", method="PUT")
        s1.http("/v1/agent/service/deregister/legacy", method="PUT")
        for name in ("db.service", "legacy.service"):
            wait_until(lambda: not resolve(app, name), what=f"{name} fails")  # noqa: B023
        s1.http("/v1/health/service/db")
        page.go(f"http://{app.address}:8500/ui/")
        page.wait_for("2 clients since then: app-1, s1", "1 client since then: app-1")
        report = cli(app, "doctor")
        assert "looked up by 2 clients since then: app-1, s1" in report
        assert "legacy: is no longer registered, but is still looked up" in report
        page.go(f"http://{app.address}:8500/ui/dc1/services/db")
        page.wait_for("no usable instance", f"{HOSTILE}.db")
        page.resize(390)
        assert page.run("document.documentElement.scrollWidth") == 390
        assert page.errors == []
        assert app.http("/v1/lookups")["Unused"] == ["idle"]


@pytest.mark.parametrize("is_server_old", [True, False])
def test_reports_reach_a_server_of_the_other_release(tmp_path: Path, is_server_old: bool) -> None:
    old = earlier_release(PREVIOUS_RELEASE, tmp_path)
    s1 = Svcmesh("s1", f"{ADDRESS}1", tmp_path, *SERVER, tree=old if is_server_old else None)
    app = Svcmesh("app-1", f"{ADDRESS}2", tmp_path, *JOIN, tree=None if is_server_old else old)
    with running(s1, app):
        app.wait_until_synced()
        wait_until(lambda: app.http("/v1/catalog/service/consul"), what="the server is listed")
        assert resolve(app, "consul.service") == 1
        wait_until(lambda: ("consul", "app-1", "dns", 1) in rows(s1), what="the report")
