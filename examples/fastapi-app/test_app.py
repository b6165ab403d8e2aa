"""Tests against a real agent. Run `pip install pytest httpx2`, then `pytest` in this directory."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from app import SETTINGS_KEY, app
from fastapi.testclient import TestClient

from svcmesh.client import Client, Registration, ServiceQuery
from svcmesh.testing import DevAgent


@pytest.fixture
def client(svcmesh_agent: DevAgent) -> Iterator[Client]:
    with Client(svcmesh_agent.address) as client:
        yield client


@contextmanager
def hello_instance(client: Client, status: int) -> Iterator[None]:
    """Run and register an instance of `hello` that responds with `status`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(b"hi")

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            with client.register(Registration("hello", port=server.server_port)):
                yield
        finally:
            server.shutdown()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_service_is_registered_while_it_runs(client: Client) -> None:
    # TestClient opens no port, so the HTTP check fails.
    shop = ServiceQuery("shop", health="any")
    with TestClient(app):
        wait_until(lambda: len(client.instances(shop)) == 1)
    assert client.instances(shop) == ()


def test_worker_starts_while_the_agent_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("SVCMESH_HTTP_ADDR", "CONSUL_HTTP_ADDR"):
        monkeypatch.setenv(name, f"unix://{tmp_path}/agent.sock")
    with TestClient(app) as web:
        assert web.get("/").json() == {"greeting": "Welcome"}
        assert web.get("/hello").status_code == 503


def test_settings_are_reloaded_unless_invalid(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    client.kv.put(SETTINGS_KEY, '{"greeting": "one"}')
    with TestClient(app) as web:
        assert web.get("/").json() == {"greeting": "one"}
        client.kv.put(SETTINGS_KEY, '{"greeting": "two"}')
        wait_until(lambda: web.get("/").json() == {"greeting": "two"})
        client.kv.put(SETTINGS_KEY, "not JSON")
        wait_until(lambda: "is invalid" in caplog.text)
        assert web.get("/").json() == {"greeting": "two"}


def test_failed_call_is_retried_on_another_instance(client: Client) -> None:
    with hello_instance(client, 503), hello_instance(client, 200), TestClient(app) as web:
        for _ in range(10):
            assert web.get("/hello").json() == {"hello": "hi"}
