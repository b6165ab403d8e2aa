"""Prometheus, configured as in the manual, discovers targets through the HTTP API and DNS.

Debian's build omits `consul_sd_configs`, so `make programs` installs conda-forge's.
"""

import json
import os
import shutil
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.interop.following import MANY, Instance, assert_tracks_instances
from tests.interop.manual import snippets
from tests.interop.processes import (
    Child,
    Svcmesh,
    fetch,
    killed_on_exit,
    require_program,
    running,
)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.44.2"
PROMETHEUS = f"{ADDRESS}:9090"

GLOBAL = "global: {scrape_interval: 2s, scrape_timeout: 2s}\n"
BY_API, BY_DNS = (GLOBAL + text for text in snippets("Prometheus", ADDRESS))
RESOLVER_FLAGS = ("-dns-port=53", "-hcl=dns_config { enable_truncate = true }")
"""Flags that let the agent act as the host's DNS resolver."""


@pytest.fixture
def agent(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Svcmesh]:
    with running(Svcmesh("n1", ADDRESS, tmp_path, *getattr(request, "param", ()))) as subject:
        yield subject


@pytest.fixture
def target() -> Iterator[int]:
    """Run a scrape target with one metric, and yield its port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write(b"answer 42\n")

        def log_message(self, format: str, *args: object) -> None:
            """Suppress the access log."""

    class Server(ThreadingHTTPServer):
        request_queue_size = 2 * MANY

    # Listen on all addresses, because each instance has a different one.
    server = Server(("", 0), Handler)
    thread = Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield server.server_port
    server.shutdown()
    thread.join()
    server.server_close()


def prometheus(configuration: str, folder: Path, *wrapper: str) -> Child:
    program = require_program("prometheus")
    file = folder / "prometheus.yml"
    file.write_text(configuration)
    command = [
        program, f"--config.file={file}", f"--storage.tsdb.path={folder / 'tsdb'}",
        f"--web.listen-address={PROMETHEUS}",
    ]  # fmt: skip
    return Child([*wrapper, *command], folder / "prometheus.log")


def query_prometheus(path: str) -> Any:  # JSON
    return json.loads(fetch(f"http://{PROMETHEUS}{path}"))["data"]


def target_health() -> dict[str, str]:
    """Return the result of each target's last scrape, by address: up, down or unknown."""
    try:
        active = query_prometheus("/api/v1/targets?state=active")["activeTargets"]
    except OSError:
        return {}
    return {one["discoveredLabels"]["__address__"]: one["health"] for one in active}


@pytest.mark.long
def test_targets_are_discovered_through_the_http_api(
    agent: Svcmesh, target: int, tmp_path: Path
) -> None:
    if b"__meta_consul_" not in Path(require_program("prometheus")).read_bytes():
        pytest.skip("a Prometheus build with consul_sd_configs is not installed")
    running = prometheus(BY_API, tmp_path)
    with killed_on_exit(running):
        follow_targets(agent, running, target)


@pytest.mark.parametrize("agent", [RESOLVER_FLAGS], indirect=True)
def test_targets_are_discovered_through_dns(agent: Svcmesh, target: int, tmp_path: Path) -> None:
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("a private resolv.conf needs root and unshare")
    # Prometheus uses the system resolver, on port 53.
    resolver = tmp_path / "resolv.conf"
    resolver.write_text(f"nameserver {ADDRESS}\n")
    in_own_mounts = (
        "unshare", "--mount", "sh", "-c",
        f'mount --bind {resolver} "$(readlink -f /etc/resolv.conf)" && exec "$@"', "sh",
    )  # fmt: skip
    text = BY_DNS.replace("port: 9100", f"port: {target}, refresh_interval: 1s")
    running = prometheus(text, tmp_path, *in_own_mounts)
    with killed_on_exit(running):
        follow_targets(agent, running, target)


def follow_targets(agent: Svcmesh, running: Child, port: int) -> None:
    instances = [Instance(f"127.0.44.{10 + number}", port, number) for number in range(MANY)]
    numbers = {f"{one.address}:{port}": one.answer for one in instances}
    scraped: set[str] = set()

    def discovered(_: int) -> set[int]:
        """Return the current targets that were scraped successfully at least once.

        A later scrape can time out on a busy machine, which says nothing about discovery.
        """
        health = target_health()
        scraped.update(address for address in health if health[address] == "up")
        return {
            numbers.get(address, -1)
            for address in scraped & health.keys()
            # A rediscovered target's health is unknown until its next scrape.
            if health[address] != "unknown"
        }

    assert_tracks_instances(agent, instances, discovered, running.output)


def test_api_responses_contain_the_fields_that_prometheus_reads(
    agent: Svcmesh, target: int
) -> None:
    agent.register(
        Name="web", ID="web-1", Port=target, Address=ADDRESS, Tags=["a", "b"], Meta={"k": "v"}
    )
    # Prometheus requests the datacenter, then the service names, then each service's instances.
    assert agent.http("/v1/agent/self")["Config"]["Datacenter"] == "dc1"
    assert agent.http("/v1/catalog/services?stale=&wait=120000ms")["web"] == ["a", "b"]
    (entry,) = agent.http("/v1/health/service/web?stale=&tag=a&tag=b&wait=120000ms")
    service, node = entry["Service"], entry["Node"]
    assert (service["Address"], service["Port"], service["ID"]) == (ADDRESS, target, "web-1")
    assert (service["Tags"], service["Meta"]) == (["a", "b"], {"k": "v"})
    assert (node["Node"], node["Address"], node["Datacenter"]) == ("n1", ADDRESS, "dc1")
    assert node["TaggedAddresses"]["lan"] == ADDRESS
    assert isinstance(node["Meta"], dict)
    assert {check["Status"] for check in entry["Checks"]} == {"passing"}
