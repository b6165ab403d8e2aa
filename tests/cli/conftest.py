"""Fixtures: a stub of the agent's HTTP API, and an in-process runner for CLI commands."""

import json
import signal
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler

import pytest

from cli.main import main
from tests.cli.stub_server import StubServer


@dataclass
class Request:
    method: str
    path: str
    """Includes the query string."""
    body: object = None
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class StubApi:
    """Serves the responses in `answers` by path, ignoring the query, or else `otherwise`."""

    address: str = ""
    answers: dict[str, list[tuple[int, object, int]]] = field(default_factory=dict)
    requests: list[Request] = field(default_factory=list)
    headers: dict[str, str] = field(default_factory=dict)
    """Added to every response."""
    otherwise: tuple[int, object, int] = (404, "404", 0)

    def answer(self, path: str, value: object, *, status: int = 200, index: int = 0) -> None:
        """Set the response for `path`. Strings and bytes are sent as is, other values as JSON."""
        self.answers[path] = []
        self.then(path, value, status=status, index=index)

    def then(self, path: str, value: object, *, status: int = 200, index: int = 0) -> None:
        """Queue a response for `path`. Each is served once, except that the last one repeats."""
        if path == "/v1/agent/self" and isinstance(value, dict):
            # Fill in the node name if the test omits it.
            value = {**value, "Config": {"NodeName": "n1", **value.get("Config", {})}}
        self.answers.setdefault(path, []).append((status, value, index))

    def paths(self) -> list[str]:
        return [request.path for request in self.requests]


@dataclass
class Result:
    status: int
    out: str
    err: str


Run = Callable[..., Result]
"""Runs `svcmesh` with the given arguments, against the stub API."""


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)


@pytest.fixture
def api() -> Iterator[StubApi]:
    stub = StubApi()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._answer(None)

        def do_PUT(self) -> None:
            content = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            try:
                body = json.loads(content) if content else None
            except ValueError:
                body = content.decode(errors="replace")
            self._answer(body)

        do_POST = do_DELETE = do_PUT  # names that http.server looks for

        def _answer(self, body: object) -> None:
            stub.requests.append(Request(self.command, self.path, body, dict(self.headers)))
            answers = stub.answers.get(self.path.partition("?")[0], [stub.otherwise])
            status, value, index = answers.pop(0) if len(answers) > 1 else answers[0]
            content = value if isinstance(value, bytes) else _text(value).encode()
            self.send_response(status)
            for name, text in stub.headers.items():
                self.send_header(name, text)
            if index:
                self.send_header("X-Consul-Index", str(index))
            if answers == [stub.otherwise] and status == 200:
                self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, format: str, *args: object) -> None:
            """Suppress request logging."""

    server = StubServer(("127.0.0.1", 0), Handler)
    stub.address = f"127.0.0.1:{server.server_port}"
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield stub
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def run(
    capsysbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch, api: StubApi
) -> Iterator[Run]:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", api.address)

    def run_command(*args: str) -> Result:
        status = main(args)
        printed = capsysbinary.readouterr()
        return Result(status, *(text.decode(errors="surrogateescape") for text in printed))

    # Commands such as `monitor` install a handler, which must not outlive the test.
    set_handler, handler = signal.signal, signal.getsignal(signal.SIGTERM)
    yield run_command
    set_handler(signal.SIGTERM, handler)
