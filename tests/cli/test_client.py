import json
import socket
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from cli.client import Client
from svcmesh.net.api_connection import parse_address
from tests.cli.conftest import Run, StubApi


def test_address_precedence_is_flag_then_svcmesh_then_consul_variable(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.answer("/v1/agent/self", {"Stats": {}})
    monkeypatch.setenv("CONSUL_HTTP_ADDR", "127.0.0.1:1")
    assert run("info").status == 1
    monkeypatch.setenv("SVCMESH_HTTP_ADDR", api.address)
    assert run("info").status == 0
    assert run("info", "-http-addr=127.0.0.1:1").status == 1
    assert run("info", f"-http-addr=http://{api.address}").status == 0


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("-http-addr=bogus://x",), "Unknown protocol scheme: bogus"),
        (("-http-addr=127.0.0.1:port",), "Port could not be cast to integer value as 'port'"),
        (("-http-addr=127.0.0.1:99999",), "Port out of range 0-65535"),
        (("-http-addr=http://",), "missing host in agent address: http://"),
        (("-http-addr=[::1",), "Invalid IPv6 URL: http://[::1"),
        (("-http-addr= 127.0.0.1:1",), "invalid agent address: 'http:// 127.0.0.1:1'"),
        (
            ("-token=line1\nline2",),
            "an ACL token must not contain line breaks or other control characters",
        ),
        (("-token-file=/none/x",), "Error loading token file: open /none/x: no such file or"),
        (("-ca-file=/none/x",), "Error loading CA File: open /none/x: no such file or directory"),
        (("-ca-path=/none/x",), "lstat /none/x: no such file or directory"),
        (("-client-cert=/none/x",), "both client cert and client key must be provided"),
    ],
)
def test_invalid_connection_flag_is_reported_before_any_request(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    result = run("info", *args)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(f"Error connecting to Consul agent: {text}")
    assert api.requests == []


def test_host_name_with_an_empty_label_is_reported(run: Run) -> None:
    result = run("info", "-http-addr=a..b:1")
    assert (result.status, result.out) == (1, "")
    # The rest of the message depends on the Python version.
    assert result.err.startswith("Error connecting to Consul agent: ")
    assert "label empty" in result.err
    assert result.err.endswith(": http://a..b:1\n")


@pytest.mark.parametrize(
    ("address", "url", "why"),
    [
        (
            "unix:///none.sock",
            "http://%2Fnone.sock",
            "dial unix /none.sock: connect: no such ",
        ),
        ("[::1]:1", "http://[::1]:1", "dial tcp [::1]:1: connect: "),
    ],
)
def test_connection_failure_uses_go_error_text(run: Run, address: str, url: str, why: str) -> None:
    result = run("info", f"-http-addr={address}")
    assert result.status == 1
    assert result.err.startswith(f'Error querying agent: Get "{url}/v1/agent/self": {why}')


def test_https_to_a_plaintext_server_is_reported(run: Run, api: StubApi) -> None:
    result = run("info", f"-http-addr=https://{api.address}")
    assert result.err.endswith("http: server gave HTTP response to HTTPS client\n")


def test_address_can_have_a_path_prefix_and_basic_auth(run: Run, api: StubApi) -> None:
    api.answer("/consul/v1/catalog/services", {"web": []})
    result = run("catalog", "services", f"-http-addr=http://joe:s%20t@{api.address}/consul/")
    assert (result.status, result.out) == (0, "web\n")
    assert api.requests[0].headers["Authorization"] == "Basic am9lOnMgdA=="


def test_non_ascii_token_is_sent_unchanged(run: Run, api: StubApi) -> None:
    run("info", "-token=tök€n")
    assert api.requests[0].headers["X-Consul-Token"].encode("latin-1").decode() == "tök€n"


def test_token_precedence_is_file_then_flag_then_variable(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.answer("/v1/agent/self", {"Stats": {}})
    file = tmp_path / "token"
    file.write_text("from-file\n")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "from-environment")
    run("info")
    run("info", "-token=given")
    run("info", "-token=given", f"-token-file={file}")
    sent = [request.headers["X-Consul-Token"] for request in api.requests]
    assert sent == ["from-environment", "given", "from-file"]


def test_denied_request_is_retried_after_the_token_file_changes(api: StubApi) -> None:
    api.answer("/v1/agent/self", "ACL not found", status=403)
    api.then("/v1/agent/self", {})
    # The token changes once the first request has arrived.
    file: Any = SimpleNamespace(read=lambda: "new" if api.requests else "old")
    client = Client(replace(parse_address(api.address), token_file=file))
    assert "Config" in client.get("/v1/agent/self")
    assert [request.headers["X-Consul-Token"] for request in api.requests] == ["old", "new"]


def test_agent_is_reachable_through_a_unix_socket(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        body = b'{"Config": {"NodeName": "n"}, "Stats": {"a": {"b": "c"}}}'

        def serve() -> None:
            connection, _ = listener.accept()
            with connection:
                connection.recv(4096)
                head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n".encode()
                connection.sendall(head + body)

        thread = threading.Thread(target=serve)
        thread.start()
        result = run("info", f"-http-addr=unix://{path}")
        thread.join()
    assert (result.status, result.out) == (0, "a:\n\tb = c\n")


def test_keys_are_imported_over_one_connection(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    written = []
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()

        def serve() -> None:
            connection, _ = listener.accept()
            with connection, connection.makefile("rb") as lines:
                for line in lines:
                    if line.startswith(b"PUT "):
                        written.append(line.split()[1])
                    if line == b"\r\n":
                        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntrue")

        thread = threading.Thread(target=serve)
        thread.start()
        rows = json.dumps([{"key": key, "flags": 0, "value": ""} for key in "abc"])
        result = run("kv", "import", f"-http-addr=unix://{path}", rows)
        thread.join()
    assert result.status == 0
    assert written == [b"/v1/kv/a", b"/v1/kv/b", b"/v1/kv/c"]


def test_info_prints_sorted_groups_of_sorted_keys(run: Run, api: StubApi) -> None:
    api.answer(
        "/v1/agent/self", {"Stats": {"serf_lan": {"left": "0", "failed": "1"}, "agent": {"b": ""}}}
    )
    result = run("info")
    assert (result.status, result.err) == (0, "")
    assert result.out == "agent:\n\tb = \nserf_lan:\n\tfailed = 1\n\tleft = 0\n"


def test_info_json_format(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", {"Stats": {"b": {"x": "1"}, "a": {}}})
    assert run("info", "-format=json").out == (
        '{\n    "a": {},\n    "b": {\n        "x": "1"\n    }\n}\n'
    )


@pytest.mark.parametrize(
    "args",
    [
        ("event", "-name=x"),
        ("lock", "p", "true"),
        ("maint",),
        ("watch", "-type=services"),
    ],
    ids=lambda args: args[0],
)
def test_command_first_checks_that_the_agent_is_reachable(run: Run, args: tuple[str, ...]) -> None:
    name, *rest = args
    result = run(name, "-http-addr=127.0.0.1:1", *rest)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(
        'Error querying Consul agent: Get "http://127.0.0.1:1/v1/agent/self": '
        "dial tcp 127.0.0.1:1: connect: connection refused\n\nNo agent is listening"
    )


def test_namespace_variable_applies_only_to_namespaced_endpoints(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_NAMESPACE", "team1")
    for command in ("kv get k", "kv get -namespace=team2 k", "catalog nodes", "catalog services"):
        run(*command.split())
    assert api.paths() == [
        "/v1/kv/k?ns=team1", "/v1/kv/k?ns=team2", "/v1/catalog/nodes",
        "/v1/catalog/services?ns=team1",
    ]  # fmt: skip
    result = run("lock", "k", "true")
    assert result.status == 1
    assert result.err == "CONSUL_NAMESPACE=team1: namespaces are not supported\n"
    assert len(api.requests) == 4


@pytest.mark.parametrize("content", ["\n", "secret"])
def test_empty_token_file_causes_a_warning(
    run: Run, api: StubApi, tmp_path: Path, content: str
) -> None:
    (tmp_path / "token").write_text(content)
    result = run("info", f"-token-file={tmp_path / 'token'}")
    assert ("token file is empty" in result.err) is (content != "secret")
