"""Two Envoy sidecars connect services over mTLS, subject to intentions."""

import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from tests.interop.processes import (
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.93.2"
UPSTREAM = 9191


@pytest.fixture
def echo() -> Iterator[int]:
    """Run a TCP echo server and yield its port."""
    with closing(socket.create_server((ADDRESS, 0))) as server:

        def serve(connection: socket.socket) -> None:
            with connection, suppress(ConnectionError):
                while data := connection.recv(100):
                    connection.sendall(data)

        def accept() -> None:
            while server.fileno() >= 0:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                threading.Thread(target=serve, args=[connection], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        yield server.getsockname()[1]


def is_answered() -> bool:
    try:
        with socket.create_connection((ADDRESS, UPSTREAM), timeout=2) as connection:
            connection.sendall(b"x")
            return connection.recv(1) == b"x"
    except OSError:
        return False


def test_sidecar_reaches_an_upstream_until_an_intention_denies_it(
    tmp_path: Path, echo: int
) -> None:
    require_program("envoy")
    flags = ["-server", "-bootstrap-expect=1", "-hcl", "connect { enabled = true }"]
    upstream = {
        "DestinationName": "db", "LocalBindPort": UPSTREAM, "LocalBindAddress": ADDRESS,
    }  # fmt: skip
    proxies = {"db": {"LocalServiceAddress": ADDRESS}, "web": {"Upstreams": [upstream]}}
    with (
        running(Svcmesh("n1", ADDRESS, tmp_path, "-grpc-port=8502", *flags)) as agent,
        ExitStack() as sidecars,
    ):
        for number, (name, proxy) in enumerate(proxies.items()):
            sidecar = {"Address": ADDRESS, "Proxy": proxy}
            service = {"Name": name, "Port": echo, "Connect": {"SidecarService": sidecar}}
            agent.http("/v1/agent/service/register", method="PUT", body=service)
            command = [
                *(sys.executable, "-m", "svcmesh_cli", "connect", "envoy", f"-sidecar-for={name}"),
                *(f"-http-addr={ADDRESS}:8500", f"-admin-bind={ADDRESS}:{19000 + number}"),
            ]
            sidecars.enter_context(killed_on_exit(Child(command, tmp_path / f"{name}.log")))
        wait_until(is_answered, what=lambda: f"web reaches db\n{agent.output()}")
        denial = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
        intention = agent.http("/v1/connect/intentions", method="POST", body=denial)
        wait_until(lambda: not is_answered(), what=lambda: f"web is denied\n{agent.output()}")
        agent.http(f"/v1/connect/intentions/{intention['ID']}", method="DELETE")
        wait_until(is_answered, what=lambda: f"web is allowed again\n{agent.output()}")
