"""Auto-join through a program, and through a fake Kubernetes API server."""

import asyncio
import json
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from svcmesh.cluster.common import auto_join
from svcmesh.cluster.common.auto_join import find_addresses
from svcmesh.errors import JoinError
from tests.support.task_limit import at_task_limit
from tests.svcmesh.net.tls.certificates import make_certificate


def found(*places: str) -> list[str]:
    return asyncio.run(find_addresses(places))[0]


def test_exec_addresses_are_added_to_literal_addresses(tmp_path: Path) -> None:
    program = tmp_path / "addresses"
    program.write_text("10.0.0.2 10.0.0.3\n[::1]:8301\n")
    assert found("10.0.0.1", f"exec=cat {program}") == [
        "10.0.0.1", "10.0.0.2", "10.0.0.3", "[::1]:8301",
    ]  # fmt: skip


def test_failing_program_raises_unless_other_addresses_remain() -> None:
    with pytest.raises(JoinError, match=r"cat: exit status 1: .*/nowhere"):
        found("exec=cat /nowhere")
    with pytest.raises(JoinError, match="true: exit status 0: it printed no address"):
        found("exec=true")
    with pytest.raises(JoinError, match="/nowhere: No such file or directory"):
        found("exec=/nowhere")
    assert found("exec=/nowhere", "10.0.0.1") == ["10.0.0.1"]


@pytest.mark.parametrize("program", ["/nowhere", "false"])
def test_failing_program_mentions_the_systemd_sandbox_only_inside_it(
    program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SVCMESH_SANDBOX", raising=False)
    with pytest.raises(JoinError) as outside:
        found(f"exec={program}")
    assert "sandbox" not in str(outside.value)
    monkeypatch.setenv("SVCMESH_SANDBOX", "/relax.conf")
    with pytest.raises(JoinError, match=r"systemd sandbox .* see /relax\.conf"):
        found(f"exec={program}")


def pod(ip: str, phase: str = "Running", ready: str = "True", port: str = "") -> dict[str, Any]:
    return {
        "metadata": {"annotations": {auto_join.PORT_ANNOTATION: port} if port else None},
        "spec": {"containers": [{"ports": [{"name": "serf", "containerPort": 9301}]}]},
        "status": {
            "phase": phase, "podIP": ip, "hostIP": "10.9.9.9",
            "conditions": [{"type": "Ready", "status": ready}],
        },
    }  # fmt: skip


@pytest.fixture
def asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Run a fake API server on loopback that checks the token. Yield the requested paths."""
    paths: list[str] = []

    class Api(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            assert self.headers["Authorization"] == "Bearer secret"
            assert self.headers["User-Agent"].startswith("svcmesh/")
            paths.append(self.path)
            pods = [
                pod("10.1.0.1"), pod("10.1.0.2", phase="Pending"), pod("10.1.0.3", ready="False"),
                pod("10.1.0.4", port="serf"), pod("fd00::5", port="8301"), pod(""),
                pod("10.1.0.6", port="gossip"), pod("10.1.0.7", port="83010"), {"status": None},
            ]  # fmt: skip
            body = json.dumps({"items": pods}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    make_certificate(tmp_path, "ca")
    make_certificate(tmp_path, "api", issuer="ca")
    (tmp_path / "ca.pem").rename(tmp_path / "ca.crt")
    (tmp_path / "token").write_text("secret\n")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "api.pem", tmp_path / "api.key")
    with HTTPServer(("127.0.0.1", 0), Api) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setattr(auto_join, "SERVICE_ACCOUNT", tmp_path)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield paths
        server.shutdown()
        thread.join()


def test_kubernetes_provider_returns_ready_pods(asked: list[str]) -> None:
    place = 'provider=k8s namespace=mesh label_selector="app=consul,component=server"'
    # Pods with an invalid port and malformed items are skipped.
    assert found(place) == ["10.1.0.1", "10.1.0.4:9301", "[fd00::5]:8301"]
    assert asked == ["/api/v1/namespaces/mesh/pods?labelSelector=app%3Dconsul%2Ccomponent%3Dserver"]


def test_kubernetes_provider_fails_outside_a_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(JoinError, match="not running in a Kubernetes pod: use exec="):
        found("provider=k8s")


def test_failed_source_is_reported_if_other_addresses_remain() -> None:
    addresses, error = asyncio.run(find_addresses(["exec=false", "10.0.0.1"]))
    assert addresses == ["10.0.0.1"]
    assert error.startswith("false: exit status 1")


def test_overlong_list_of_addresses_is_rejected_instead_of_cut(monkeypatch) -> None:
    monkeypatch.setattr(auto_join, "OUTPUT_BYTES_MAX", len("10.0.0.1\n"))
    assert found("exec=echo 10.0.0.1") == ["10.0.0.1"]
    with pytest.raises(JoinError, match="echo: the list of addresses is longer than 9 bytes"):
        found("exec=echo 110.0.0.1")


@pytest.fixture
def api(monkeypatch):
    """Replace the connection to the Kubernetes API server, and return its response."""
    response = Mock(status=200, reason="")
    connect = Mock(**{"return_value.getresponse.return_value": response})
    monkeypatch.setattr("http.client.HTTPSConnection", connect)
    monkeypatch.setattr("svcmesh.net.api_connection.TlsFiles", Mock())
    monkeypatch.setattr(auto_join, "read_limited", lambda *_: b"secret")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
    monkeypatch.delenv("KUBERNETES_SERVICE_PORT", raising=False)
    yield response
    connect.return_value.close.assert_called_once()


@pytest.mark.parametrize(
    ("status", "items", "text"),
    [
        (403, [pod("10.1.0.1")], "returned 403"),
        (200, None, "Expected `array`"),
        (200, [], "no ready pod"),
        (200, [{}], "missing required field"),
        *(
            (200, [pod("10.1.0.1", port=port)], "has no port")
            for port in ("x", "\u0663", "65536", "000001")
        ),
    ],
)
def test_kubernetes_response_without_a_usable_pod_is_an_error(api, status, items, text):
    api.status, api.read.return_value = status, json.dumps({"items": items})
    with pytest.raises(JoinError, match=text):
        found("provider=k8s")


@pytest.mark.parametrize(
    ("body", "suffix"),
    [
        (
            b'{"message": "forbidden:\\n User mesh"}',
            ": forbidden: User mesh",
        ),
        (b'{"message": "%s"}' % (b"x" * 5000), ""),
        (b'{"message": "\xff"}', ""),
        (b"<html>", ""),
        (b'{"message": ""}', ""),
        (b'{"details": ' + b"[" * 4000, ""),
    ],
    ids=["message", "too long", "not UTF-8", "not JSON", "empty", "deeply nested"],
)
def test_kubernetes_error_includes_the_api_servers_message(api, body, suffix):
    api.status, api.reason, api.read.return_value = 403, "Forbidden", body
    with pytest.raises(JoinError) as raised:
        found("provider=k8s")
    assert str(raised.value) == f"provider=k8s: the API server returned 403 Forbidden{suffix}"


def test_host_network_uses_host_ports_and_optional_pod_fields_may_be_missing(api):
    named, bare = pod("", port="serf"), pod("", port="65535")
    named["spec"]["containers"] = [{}, {"ports": [{"name": "serf", "hostPort": 7301}]}]
    named["status"]["conditions"].append({"type": "DisruptionTarget", "status": "False"})
    del bare["spec"]["containers"], bare["status"]["conditions"]
    api.read.return_value = json.dumps({"items": [named, bare]})
    assert found("provider=k8s host_network=true") == ["10.9.9.9:7301", "10.9.9.9:65535"]


def test_addresses_from_a_program_that_then_fails_are_not_used(tmp_path):
    (tmp_path / "addresses").write_text("10.0.0.2")
    with pytest.raises(JoinError, match="exit status 1"):
        found(f"exec=cat {tmp_path}/addresses /nowhere")


def test_program_that_hangs_times_out(monkeypatch):
    monkeypatch.setattr(auto_join, "TIMEOUT_S", 0)
    with pytest.raises(JoinError, match="timed out"):
        found("exec=sleep 600")


def test_empty_list_is_not_an_error():
    assert found() == []


def test_kubernetes_provider_fails_with_a_join_error_if_no_thread_can_start():
    with at_task_limit(), pytest.raises(JoinError, match="cannot start a thread"):
        found("provider=k8s")


def test_program_fails_with_a_join_error_if_no_thread_can_wait_for_it(monkeypatch):
    refusal = Mock(side_effect=RuntimeError("can't start new thread"))
    monkeypatch.setattr(asyncio, "create_subprocess_exec", refusal)
    with pytest.raises(JoinError, match="echo: cannot start a thread"):
        found("exec=echo 10.0.0.1")
