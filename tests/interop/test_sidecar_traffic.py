"""Traffic through real Envoy sidecars: authorization, Envoy's defaults and proxy settings.

All tests share one agent and three sidecars. `web` and `shop` call `db`, and each test registers
them again with the configuration that it needs.
"""

import http.client
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import grpc
import pytest

from tests.interop.processes import (
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.93.3"
ADMIN_PORTS = {"db": 19000, "web": 19001, "shop": 19002}
GREETING = b"hello"
PORTS = count(9200)
"""Each test uses new local ports, so a listener that responds has that test's configuration."""
both_xds_variants = pytest.mark.parametrize("agent", ["GRPC", "DELTA_GRPC"], indirect=True)


def greet_and_echo(connection: socket.socket) -> None:
    connection.sendall(GREETING)
    while data := connection.recv(100):
        connection.sendall(data)


def serve_http(connection: socket.socket) -> None:
    """Respond with the status in the path. `/hang` never responds, and `/ws` is a WebSocket."""
    with connection.makefile("rb") as stream:
        while request := stream.readline():
            while stream.readline().strip():
                pass
            path = request.split()[1]
            if path == b"/ws":
                upgrade = b"Connection: Upgrade\r\nUpgrade: websocket"
                connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\n%s\r\n\r\n" % upgrade)
                greet_and_echo(connection)
            elif path != b"/hang":
                connection.sendall(b"HTTP/1.1 %s OK\r\nContent-Length: 0\r\n\r\n" % path[1:])


class Mesh:
    def __init__(self, agent: Svcmesh, stack: ExitStack) -> None:
        self.agent, self.stack = agent, stack

    def register(self, name: str, port: int = 1, **proxy: object) -> None:
        sidecar = {"Address": ADDRESS, "Port": ADMIN_PORTS[name] + 2000, "Proxy": proxy}
        self.agent.register(Name=name, Port=port, Connect={"SidecarService": sidecar})

    def serve(self, handle: Callable[[socket.socket], None], **config: object) -> None:
        """Run `db` on a new port, at a host name, and wait until its Envoy forwards to it."""
        server = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))

        def run(connection: socket.socket) -> None:
            with connection, suppress(OSError):
                handle(connection)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    threading.Thread(target=run, args=[server.accept()[0]], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        port = server.getsockname()[1]
        config["protocol"] = "http" if handle is serve_http else "tcp"
        self.register("db", port, LocalServiceAddress="localhost", Config=config)
        self.wait(lambda: f":{port}::" in self.admin("db", "/clusters"))
        kind = "HttpConnectionManager" if handle is serve_http else "TcpProxy"
        active = "/config_dump?resource=dynamic_listeners&mask=active_state"
        self.wait(lambda: kind in self.admin("db", active))

    def upstream(self, caller: str, **config: object) -> int:
        """Give `caller` an upstream to `db`, and return its local port."""
        port = next(PORTS)
        # Service names are case-insensitive.
        upstream = {"DestinationName": "DB", "LocalBindAddress": ADDRESS, "LocalBindPort": port}
        self.register(caller, Upstreams=[upstream | {"Config": config}])
        self.wait(lambda: f":{port}" in self.admin(caller, "/listeners"))
        is_http = config.get("protocol") == "http"
        self.wait(lambda: status(port, "/200") == 200 if is_http else greets(port))
        return port

    def intend(self, action: str, source: str) -> str:
        body = {"SourceName": source, "DestinationName": "db", "Action": action}
        id_: str = self.agent.http("/v1/connect/intentions", method="POST", body=body)["ID"]
        self.stack.callback(self.agent.http, f"/v1/connect/intentions/{id_}", method="DELETE")
        return id_

    def why(self, source: str) -> Any:
        return self.agent.http(f"/v1/connect/intentions/why?source={source}&destination=db")

    def admin(self, name: str, path: str) -> str:
        with suppress(OSError):
            return fetch(f"http://{ADDRESS}:{ADMIN_PORTS[name]}{path}").decode()
        return ""

    def stat(self, name: str, stat: str) -> int:
        return int(self.admin(name, f"/stats?filter=^{stat}$").partition(": ")[2] or 0)

    def connect(self, port: int, *, is_websocket: bool = False) -> socket.socket:
        connection = self.stack.enter_context(socket.create_connection((ADDRESS, port), 30))
        if is_websocket:
            upgrade = b"Connection: Upgrade\r\nUpgrade: websocket"
            connection.sendall(b"GET /ws HTTP/1.1\r\nHost: db\r\n%s\r\n\r\n" % upgrade)
        received = b""
        while not received.endswith(GREETING):
            data = connection.recv(1000)
            assert data, received
            received += data
        return connection

    def wait(self, condition: Callable[[], object]) -> None:
        wait_until(condition, what=self.agent.output)


def greets(port: int) -> bool:
    with suppress(OSError), socket.create_connection((ADDRESS, port), 3) as connection:
        return bool(connection.recv(100))
    return False


def echoes(connection: socket.socket) -> bool:
    with suppress(OSError):
        connection.sendall(b"x")
        return connection.recv(1) == b"x"
    return False


def status(port: int, path: str, method: str = "GET", **headers: str) -> int:
    with (
        suppress(OSError),
        closing(http.client.HTTPConnection(ADDRESS, port, timeout=30)) as client,
    ):
        client.request(method, path, headers=headers)
        return client.getresponse().status
    return 0


def command(*arguments: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "svcmesh_cli",
        "connect",
        *arguments,
        f"-http-addr={ADDRESS}:8500",
    ]


@pytest.fixture(scope="module")
def agent(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Svcmesh]:
    program, api_type = require_program("envoy"), getattr(request, "param", "GRPC")
    folder = tmp_path_factory.mktemp("mesh")
    flags = [
        "-grpc-port=8502",
        "-server",
        "-bootstrap-expect=1",
        "-hcl",
        "connect { enabled = true }",
    ]
    with running(Svcmesh("n1", ADDRESS, folder, *flags)) as subject, ExitStack() as stack:
        for name, port in ADMIN_PORTS.items():
            Mesh(subject, stack).register(name)
            envoy = command("envoy", f"-sidecar-for={name}", f"-admin-bind={ADDRESS}:{port}")
            if api_type != "GRPC":
                bootstrap = subprocess.check_output([*envoy, "-bootstrap"], text=True)
                config = bootstrap.replace('"GRPC"', f'"{api_type}"')
                envoy = [program, "--config-yaml", config, "--disable-hot-restart"]
                envoy += ["--drain-time-s", "2", "--drain-strategy", "immediate"]
            stack.enter_context(killed_on_exit(Child(envoy, folder / f"{name}.log")))
        yield subject


@pytest.fixture
def mesh(agent: Svcmesh) -> Iterator[Mesh]:
    with ExitStack() as stack:
        yield Mesh(agent, stack)


@pytest.mark.parametrize("protocol", ["tcp", "http"])
@both_xds_variants
def test_denial_disconnects_only_the_denied_caller(mesh: Mesh, protocol: str) -> None:
    is_http = protocol == "http"
    mesh.serve(serve_http if is_http else greet_and_echo)
    web_port, shop_port = (mesh.upstream(one, protocol=protocol) for one in ("web", "shop"))
    web, shop = (mesh.connect(port, is_websocket=is_http) for port in (web_port, shop_port))
    mesh.intend("allow", "web")
    denial = mesh.intend("deny", "SHOP" if is_http else "*")
    with suppress(ConnectionResetError):
        assert shop.recv(1) == b""
    assert echoes(web)
    assert status(shop_port, "/200") == 403 if is_http else not greets(shop_port)

    def is_reported() -> bool:
        assert status(shop_port, "/200") != 200
        return denial in [one["Why"] for one in mesh.why("shop")["Refused"]]

    mesh.wait(is_reported)


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_caller_with_an_open_connection_is_reported(mesh: Mesh, protocol: str) -> None:
    mesh.serve(serve_http if protocol == "http" else greet_and_echo)
    port = mesh.upstream("web", protocol=protocol)
    # The first report may be that of a connection that closed during the setup.
    reports = {mesh.why("web")["Last"]}

    def is_reported_again() -> bool:
        if protocol == "tcp":
            # Open another connection and keep it open. Envoy's access log includes every
            # connection that is less than 2.5 s old, but only a sample of the older ones.
            mesh.connect(port)
        else:
            assert status(port, "/200") == 200
        reports.add(mesh.why("web")["Last"])
        return len(reports) > 2

    wait_until(is_reported_again, what=mesh.agent.output, every_s=0.5)


@both_xds_variants
def test_connections_survive_a_redeployment(mesh: Mesh) -> None:
    mesh.serve(greet_and_echo)
    port = mesh.upstream("web")
    connection = mesh.connect(port)
    attempts = mesh.stat("db", "cluster.local_agent.upstream_rq_total")
    mesh.agent.http("/v1/agent/service/deregister/db", method="PUT")
    mesh.wait(lambda: mesh.stat("db", "cluster.local_agent.upstream_rq_total") > attempts)
    mesh.serve(greet_and_echo)
    mesh.wait(lambda: greets(port))
    assert echoes(connection)


@both_xds_variants
def test_sidecars_keep_working_when_the_agent_loses_their_registrations(mesh: Mesh) -> None:
    mesh.serve(greet_and_echo)
    port = mesh.upstream("web")
    mesh.agent.kill()
    (mesh.agent.folder / "n1" / "registrations.journal").unlink()
    mesh.wait(lambda: not mesh.stat("web", "control_plane.connected_state"))
    mesh.agent.begin()
    mesh.agent.wait_until_up()
    try:
        mesh.wait(lambda: mesh.stat("web", "control_plane.connected_state"))
        # Nothing signals that the agent has sent no response, so keep calling for a while.
        ends_at = time.monotonic() + 3
        while time.monotonic() < ends_at:
            assert greets(port)
            time.sleep(0.2)
    finally:
        for name in ADMIN_PORTS:
            mesh.register(name)


@both_xds_variants
def test_second_sidecar_gets_an_upstream_port_only_when_it_is_free(mesh: Mesh) -> None:
    mesh.serve(greet_and_echo)
    port = mesh.upstream("web")
    same = {"DestinationName": "db", "LocalBindAddress": ADDRESS, "LocalBindPort": port}
    mesh.register("shop", Upstreams=[same])
    mesh.wait(lambda: "Address already in use" in mesh.agent.output())
    assert f":{port}" not in mesh.admin("shop", "/listeners")
    mesh.register("web")
    mesh.wait(lambda: f":{port}" in mesh.admin("shop", "/listeners"))


def test_agent_restart_does_not_drain_a_lane_again(mesh: Mesh) -> None:
    mesh.serve(greet_and_echo)
    port = mesh.upstream("web")
    with ExitStack() as stack:
        denied = mesh.connect(port)
        Mesh(mesh.agent, stack).intend("deny", "web")
        mesh.wait(lambda: not echoes(denied))
    mesh.wait(lambda: greets(port))
    connection = mesh.connect(port)
    updates = mesh.stat("db", "listener_manager.lds.update_success")
    changes = mesh.stat("db", "listener_manager.listener_modified")
    mesh.agent.terminate()
    mesh.agent.begin()
    mesh.agent.wait_until_up()
    mesh.wait(lambda: mesh.stat("db", "listener_manager.lds.update_success") > updates)
    assert mesh.stat("db", "listener_manager.listener_modified") == changes
    assert echoes(connection)


def test_max_connections_limits_an_upstream(mesh: Mesh) -> None:
    mesh.serve(greet_and_echo)
    port = mesh.upstream("web", limits={"max_connections": 2})
    mesh.wait(lambda: mesh.stat("web", "cluster.DB.upstream_cx_active") == 0)
    mesh.connect(port)
    mesh.connect(port)
    assert not greets(port)
    assert "app::default_priority::max_connections::4294967295" in mesh.admin("db", "/clusters")


def test_max_concurrent_requests_limits_an_upstream(mesh: Mesh) -> None:
    mesh.serve(serve_http)
    port = mesh.upstream("web", protocol="http", limits={"max_concurrent_requests": 1})
    mesh.wait(lambda: mesh.stat("web", "cluster.DB.upstream_rq_active") == 0)
    mesh.connect(port, is_websocket=True)
    assert status(port, "/200") == 503


def test_passive_health_check_ejects_a_failing_instance(mesh: Mesh) -> None:
    mesh.serve(serve_http)
    check = {"interval": "1s", "max_failures": 2, "base_ejection_time": "10m"}
    port = mesh.upstream("shop", protocol="http", passive_health_check=check)
    assert [status(port, "/500") for _ in range(2)] == [500, 500]
    mesh.wait(lambda: "failed_outlier_check" in mesh.admin("shop", "/clusters"))


@pytest.mark.parametrize("setting", ["local_request_timeout_ms", "local_idle_timeout_ms"])
def test_local_timeout_ends_a_request(mesh: Mesh, setting: str) -> None:
    mesh.serve(serve_http, **{setting: 300})
    assert status(mesh.upstream("web", protocol="http"), "/hang") in (408, 504)


def test_unusual_requests_pass_and_are_counted_under_the_upstream_name(mesh: Mesh) -> None:
    mesh.serve(serve_http)
    port = mesh.upstream("web", protocol="http")
    assert status(port, "/200", "REINDEX") == 200
    assert status(port, "/200", cookie="x" * 200_000, **{f"h{n}": "x" for n in range(200)}) == 200
    with socket.create_connection((ADDRESS, port), 30) as connection:
        connection.sendall(b"GET /200 HTTP/1.0\r\n\r\n")
        assert connection.recv(12) == b"HTTP/1.0 200"
    metrics = mesh.admin("web", "/stats/prometheus")
    assert 'envoy_cluster_upstream_rq_total{envoy_cluster_name="DB"}' in metrics


def test_proxyless_grpc_server_applies_changed_intentions(
    mesh: Mesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = Child(command("cert", "-service=api", f"-dir={tmp_path}"), tmp_path / "cert.log")
    mesh.stack.enter_context(killed_on_exit(writer))
    mesh.wait((tmp_path / "grpc.json").exists)
    monkeypatch.setenv("GRPC_XDS_BOOTSTRAP", str(tmp_path / "grpc.json"))
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(lambda request, _: request)}
    handler = grpc.method_handlers_generic_handler("test", methods)
    server = grpc.server(ThreadPoolExecutor(2), handlers=(handler,), xds=True)
    port = next(PORTS)
    credentials = grpc.xds_server_credentials(grpc.insecure_server_credentials())
    server.add_secure_port(f"{ADDRESS}:{port}", credentials)
    server.start()
    mesh.stack.callback(lambda: server.stop(None).wait())
    mesh.agent.register(Name="api", Address=ADDRESS, Port=port, Connect={"Native": True})
    client = grpc.xds_channel_credentials(grpc.ssl_channel_credentials())
    channel = mesh.stack.enter_context(grpc.secure_channel("xds:///API.connect", client))

    def result() -> grpc.StatusCode:
        return channel.unary_unary("/test/Echo").future(b"", timeout=30).code()

    mesh.wait(lambda: result() == grpc.StatusCode.OK)
    denial = {"SourceName": "Api", "DestinationName": "api", "Action": "deny"}
    mesh.agent.http("/v1/connect/intentions", method="POST", body=denial)
    mesh.wait(lambda: result() == grpc.StatusCode.PERMISSION_DENIED)


GRPC_CLIENT = """
import grpc
credentials = grpc.xds_channel_credentials(grpc.ssl_channel_credentials())
with grpc.secure_channel("xds:///db.connect", credentials) as channel:
    print(channel.unary_unary("/test/Echo")(b"hello", timeout=30, wait_for_ready=True).decode())
"""
"""Runs in its own process, because gRPC reads its bootstrap file only once."""


def test_grpc_service_behind_a_sidecar_accepts_proxyless_and_proxied_callers(
    mesh: Mesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(lambda request, _: request)}
    handler = grpc.method_handlers_generic_handler("test", methods)
    server = grpc.server(ThreadPoolExecutor(2), handlers=(handler,))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    mesh.stack.callback(lambda: server.stop(None).wait())
    mesh.register("db", port, Config={"protocol": "grpc"})
    for protocol in ("tcp", "grpc"):
        local_port = next(PORTS)
        upstream = {"DestinationName": "db", "LocalBindAddress": ADDRESS}
        upstream |= {"LocalBindPort": local_port, "Config": {"protocol": protocol}}
        mesh.register("web", Upstreams=[upstream])
        with grpc.insecure_channel(f"{ADDRESS}:{local_port}") as channel:
            echo = partial(channel.unary_unary("/test/Echo").future, b"", timeout=30)
            mesh.wait(lambda echo=echo: echo().code() == grpc.StatusCode.OK)

    writer = Child(command("cert", "-service=api", f"-dir={tmp_path}"), tmp_path / "cert.log")
    mesh.stack.enter_context(killed_on_exit(writer))
    mesh.wait((tmp_path / "grpc.json").exists)
    monkeypatch.setenv("GRPC_XDS_BOOTSTRAP", str(tmp_path / "grpc.json"))
    assert subprocess.check_output([sys.executable, "-c", GRPC_CLIENT], text=True) == "hello\n"
