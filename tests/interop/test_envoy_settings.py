"""The `envoy_*` proxy settings, with a real Envoy."""

import json
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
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

ADDRESS = "127.0.93.3"
ADMIN, STATS, PROMETHEUS, EXTRA, COLLECTOR, UPSTREAM = range(19000, 19006)
TYPE = "type.googleapis.com/envoy."


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    require_program("envoy")
    flags = ["-server", "-bootstrap-expect=1", "-hcl", "connect { enabled = true }"]
    with running(Svcmesh("n1", ADDRESS, tmp_path, "-grpc-port=18502", *flags)) as started:
        wait_until(lambda: started.http("/v1/status/leader"), what=started.output)
        yield started


@contextmanager
def sidecar(agent: Svcmesh, log: Path, proxy: dict[str, object]) -> Iterator[Child]:
    connect = {"SidecarService": {"Address": ADDRESS, "Proxy": proxy}}
    service = {"Name": "web", "Port": 1, "Connect": connect}
    agent.http("/v1/agent/service/register", method="PUT", body=service)
    command = [
        *(sys.executable, "-m", "svcmesh_cli", "connect", "envoy", "-sidecar-for=web"),
        *(f"-http-addr={ADDRESS}:8500", f"-admin-bind={ADDRESS}:{ADMIN}"),
        *(f"-admin-access-log-path={log}.admin", "--", "-l", "info", "--concurrency", "1"),
    ]
    with killed_on_exit(Child(command, log)) as envoy:
        wait_until(lambda: "LIVE" in get(ADMIN, "/ready"), what=log.read_text)
        yield envoy


def get(port: int, path: str, **headers: str) -> str:
    """Return the response body, or an empty string if the request fails."""
    connection = HTTPConnection(ADDRESS, port, timeout=5)
    try:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().read().decode()
    except OSError:
        return ""
    finally:
        connection.close()


def address(port: int) -> dict[str, object]:
    return {"socket_address": {"address": ADDRESS, "port_value": port}}


def wait_for_datagram(sink: socket.socket, text: bytes) -> None:
    def has_arrived() -> bool:
        with suppress(BlockingIOError):
            while text not in sink.recv(65536, socket.MSG_DONTWAIT):
                pass
            return True
        return False

    wait_until(has_arrived, what=lambda: f"a metric with {text!r}")


def test_metrics_reach_every_sink_and_listener(agent: Svcmesh, tmp_path: Path) -> None:
    with ExitStack() as stack:
        statsd, dogstatsd, extra = sinks = [
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(3)
        ]
        for sink in sinks:
            sink.bind((ADDRESS, 0))
        extra_sink = {
            "@type": f"{TYPE}config.metrics.v3.StatsdSink",
            "address": address(extra.getsockname()[1]),
            "prefix": "extra",
        }
        only_uptime = {"inclusion_list": {"patterns": [{"exact": "server.uptime"}]}}
        defaults = {
            "envoy_statsd_url": f"udp://{ADDRESS}:{statsd.getsockname()[1]}",
            "envoy_stats_flush_interval": "100ms",
            "envoy_stats_tags": ["team=overridden"],
            "envoy_stats_bind_addr": f"{ADDRESS}:{STATS}",
        }
        config = {
            "envoy_dogstatsd_url": f"udp://{ADDRESS}:{dogstatsd.getsockname()[1]}",
            "envoy_stats_tags": ["team=shop"],
            "envoy_prometheus_bind_addr": f"{ADDRESS}:{PROMETHEUS}",
            "envoy_stats_config_json": json.dumps({"stats_matcher": only_uptime}),
            "envoy_extra_stats_sinks_json": json.dumps({"name": "x", "typed_config": extra_sink}),
        }
        agent.http("/v1/config", method="PUT", body={"Kind": "proxy-defaults", "Config": defaults})
        stack.enter_context(sidecar(agent, tmp_path / "envoy.log", {"Config": config}))
        wait_for_datagram(statsd, b"envoy.server.uptime:")
        wait_for_datagram(dogstatsd, b"|#team:shop")
        wait_for_datagram(extra, b"extra.server.uptime:")
        assert get(STATS, "/stats").split(":")[0] == "server.uptime"
        assert 'envoy_server_uptime{team="shop"}' in get(PROMETHEUS, "/metrics")
        assert get(STATS, "/config_dump") == ""
        assert '"stats_flush_interval": "0.100s"' in get(ADMIN, "/config_dump")
        assert "ignored settings" not in agent.output()


def test_traces_and_an_extra_listener_reach_an_extra_cluster(
    agent: Svcmesh, tmp_path: Path
) -> None:
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": address(COLLECTOR)}}]}]
    cluster = {"name": "zipkin", "load_assignment": {"cluster_name": "z", "endpoints": endpoints}}
    forward = {
        "@type": f"{TYPE}extensions.filters.network.tcp_proxy.v3.TcpProxy",
        "stat_prefix": "extra",
        "cluster": "zipkin",
    }
    chain = {"filters": [{"name": "tcp", "typed_config": forward}]}
    zipkin = {
        "@type": f"{TYPE}config.trace.v3.ZipkinConfig",
        "collector_cluster": "zipkin",
        "collector_endpoint": "/api/v2/spans",
        "collector_endpoint_version": "HTTP_JSON",
    }
    config = {
        "envoy_extra_static_clusters_json": f'{json.dumps(cluster)}, {{"name": "unused"}}',
        "envoy_extra_static_listeners_json": json.dumps(
            {"name": "extra", "address": address(EXTRA), "filter_chains": [chain]}
        ),
        "envoy_tracing_json": json.dumps({"http": {"name": "zipkin", "typed_config": zipkin}}),
    }
    upstream = {
        "DestinationName": "db", "LocalBindAddress": ADDRESS, "LocalBindPort": UPSTREAM,
        "Config": {"protocol": "http"},
    }  # fmt: skip

    def first_bytes(collector: socket.socket) -> bytes:
        with collector.accept()[0] as connection:
            return connection.recv(18, socket.MSG_WAITALL)

    with (
        socket.create_server((ADDRESS, COLLECTOR)) as collector,
        sidecar(agent, tmp_path / "envoy.log", {"Config": config, "Upstreams": [upstream]}),
    ):
        collector.settimeout(30)
        with socket.create_connection((ADDRESS, EXTRA)) as client:
            client.sendall(b"via extra listener")
            assert first_bytes(collector) == b"via extra listener"
        # Envoy sends spans in batches of five.
        for number in range(1, 6):
            get(UPSTREAM, "/", b3=f"{number:016x}-{number:016x}-1")
        assert first_bytes(collector) == b"POST /api/v2/spans"


def test_sidecar_runs_without_a_metrics_port_that_is_in_use(agent: Svcmesh, tmp_path: Path) -> None:
    log, config = tmp_path / "envoy.log", {"envoy_prometheus_bind_addr": f"{ADDRESS}:{PROMETHEUS}"}
    with (
        socket.create_server((ADDRESS, PROMETHEUS), reuse_port=True),
        sidecar(agent, log, {"Config": config}),
    ):
        assert f"{ADDRESS}:{PROMETHEUS} is already in use" in log.read_text()
        assert json.loads(get(ADMIN, "/server_info"))["command_line_options"]["concurrency"] == 1
