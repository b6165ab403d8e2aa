"""Requests to an agent that stops, or restarts in place, without a service manager."""

import asyncio
import json
import logging
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from svcmesh.client import Client
from tests.interop import application
from tests.interop.application import Application
from tests.interop.processes import (
    LONG_TIMEOUTS,
    PATIENCE_S,
    Child,
    Svcmesh,
    killed_on_exit,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

SERVER, CLIENT = "127.0.186.2", "127.0.186.3"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Svcmesh]:
    agent = Svcmesh("s1", SERVER, tmp_path, "-server", "-bootstrap", program=LONG_TIMEOUTS)
    with running(agent):
        agent.register(Name="web", Port=80)
        wait_until(lambda: agent.http("/v1/kv/color", method="PUT", body=1), what=agent.output)
        yield agent


def start_client(folder: Path, *flags: str) -> Svcmesh:
    join = f"-retry-join={SERVER}"
    return Svcmesh("c1", CLIENT, folder, join, *flags, program="tests.interop.restartable")


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("leaves", ["true", "false"])
def test_blocking_queries_return_their_current_result_when_the_agent_stops(
    tmp_path: Path, leaves: str
) -> None:
    paths = "health/service/web?passing", "kv/color?", "kv/?recurse", "session/list?", "event/list?"
    client = start_client(tmp_path, f"-hcl=leave_on_terminate={leaves}")
    with running(client), ExitStack() as stack:
        client.wait_until_synced()
        blocked = []
        for path in paths:
            wait_until(lambda path=path: client.http(f"/v1/{path}") is not None, what=client.output)
            http = stack.enter_context(closing(HTTPConnection(CLIENT, 8500, timeout=PATIENCE_S)))
            http.request("GET", f"/v1/{path}")
            response = http.getresponse()
            blocked.append((http, json.load(response)))
            http.request("GET", f"/v1/{path}&index={response.headers['X-Consul-Index']}")
        client.http("/v1/agent/self")

        client.terminate()
        assert [json.load(http.getresponse()) for http, _ in blocked] == [one for _, one in blocked]
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((CLIENT, 8500))
        assert "Warning" not in client.output()


def test_restart_in_place_fails_no_lookup_and_no_watcher(
    tmp_path: Path, server: Svcmesh, caplog: pytest.LogCaptureFixture, monkeypatch
) -> None:
    monkeypatch.setattr(application, "TIMEOUT_S", PATIENCE_S)
    client, rendered = start_client(tmp_path), tmp_path / "ports"
    (tmp_path / "ports.j2").write_text('{% for one in service("web") %}{{ one.port }}{% endfor %}')
    command = [sys.executable, "-m", "svcmesh_cli", "template", f"-http-addr={CLIENT}:8500"]
    with running(client), Client(f"{CLIENT}:8500") as api, api.picker("web") as picker:
        template = Child([*command, "-template=ports.j2:ports"], tmp_path / "log", cwd=tmp_path)
        with killed_on_exit(template), caplog.at_level(logging.INFO, "svcmesh.client"):
            wait_until(lambda: rendered.read_text() == "80", what=template.output)
            client.wait_until_synced()
            load, stale = Application(CLIENT, "web", lambda found: found == {SERVER}), []

            def restart() -> None:
                def has_answered_again() -> bool:
                    stale.append(picker.freshness.is_stale)
                    return client.output().count("agent running!") == 2 and load.answered_at

                client.process.send_signal(signal.SIGUSR1)
                wait_until(has_answered_again, what=client.output)
                since = time.monotonic()
                wait_until(lambda: load.answered_at[-1] > since, what=client.output)

            # On a busy machine, more queries would pile up than the agent allows to wait.
            asyncio.run(load.run_during(restart, pending_max=200))
            server.register(Name="web", Port=81)
            wait_until(lambda: rendered.read_text() == "81", what=template.output)
            wait_until(lambda: picker.pick().port == 81, what="the picker has the new port")

    assert load.report.failures == []
    assert (any(stale), caplog.messages) == (False, [])
    assert [line for line in template.output().splitlines() if "wrote" not in line] == []
