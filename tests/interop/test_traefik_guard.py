"""Real Traefik, with the guard from the manual, keeps its routes while its agent is cut off."""

import re
import time
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests.interop.bad_network.network import ROUTER, Host, Network
from tests.interop.manual import snippets
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    wait_until,
)
from tests.interop.sandbox import FOLDER, sandboxed

pytestmark = pytest.mark.interop

SERVER, APP, BALANCER = Host("server", 1, 1), Host("app", 1, 2), Host("balancer", 1, 3)
AGENT_PORTS = "meta l4proto { tcp, udp } th dport 8300-8302"
FAST_GOSSIP = 'gossip_lan { probe_interval = "300ms" probe_timeout = "150ms" }'
REFRESH_S = 2
"""The `refreshInterval` of the recipe."""
OWN_SETTINGS = f"""
global: {{checkNewVersion: false, sendAnonymousUsage: false}}
accessLog: {{filePath: {FOLDER}/access.log}}
"""


class Backend(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")


class Site:
    """A server, a host with services, and a load balancer. All services share one backend."""

    def __init__(self, cleanup):
        self.network = Network([SERVER, APP, BALANCER])
        self.backend = cleanup.enter_context(ThreadingHTTPServer((ROUTER, 0), Backend))
        self.backend.paths = []
        Thread(target=self.backend.serve_forever, daemon=True).start()
        self.server = start_agent(SERVER, "-server", "-bootstrap")
        self.app, self.agent = start_agent(APP), start_agent(BALANCER)
        self.traefik = start_traefik()
        cleanup.enter_context(killed_on_exit(self.server, self.app, self.agent, self.traefik))
        self.app.wait_until_synced()
        self.deploy("shop")

    def register(self, name, *tags):
        tags = [f"traefik.{tag}" for tag in ("enable=true", *tags)]
        self.app.register(Name=name, Address=ROUTER, Port=self.backend.server_port, Tags=tags)

    def deploy(self, name):
        """Register a service, and wait until Traefik routes to it."""
        self.register(name)
        wait_until(lambda: status_of(name) == 200, what=self.traefik.output)

    def assert_keeps_its_route(self):
        until = time.monotonic() + 3 * REFRESH_S
        while time.monotonic() < until:
            assert status_of("shop") == 200
            time.sleep(0.2)


@contextmanager
def running_site():
    with ExitStack() as cleanup:
        yield Site(cleanup)


def start_agent(host, *flags):
    flags += ("-client=0.0.0.0", f"-retry-join={SERVER.address}", "-retry-interval=1s")
    with host.entered():
        return Svcmesh(host.name, host.address, FOLDER, f"-hcl={FAST_GOSSIP}", *flags)


def start_traefik():
    for text in snippets("Traefik with a guard", "127.0.0.1"):
        name = re.match(r"# /etc/traefik/(\S+)", text)[1]
        added = OWN_SETTINGS if name == "traefik.yaml" else ""
        (FOLDER / name).write_text(text.replace("/etc/traefik", str(FOLDER)) + added)
    command = [require_program("traefik"), f"--configFile={FOLDER}/traefik.yaml"]
    with BALANCER.entered():
        return Child(command, FOLDER / "traefik.log")


def status_of(name, path="/", *, port=80):
    """Send a request for the service `name` to Traefik, from its own host."""
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        with BALANCER.entered():
            connection.request("GET", path, headers={"Host": name})
        return connection.getresponse().status
    finally:
        connection.close()


@sandboxed
def test_routes_stay_while_the_agent_is_cut_off_and_after_it_restarts_without_peers():
    with running_site() as site:
        site.agent.register(Name="exporter")
        with (
            site.network.dropping(f"ip saddr {BALANCER.address} {AGENT_PORTS}"),
            site.network.dropping(f"ip daddr {BALANCER.address} {AGENT_PORTS}"),
        ):
            wait_until(lambda: site.agent.statuses()["app"] == "failed", what=site.agent.output)
            site.assert_keeps_its_route()

            site.agent.terminate()
            with BALANCER.entered():
                site.agent.begin()
            # Once the agent has given up its sync, it lists only its own services.
            wait_until(
                lambda: site.agent.http("/v1/catalog/services").keys() == {"exporter"},
                what=site.agent.output,
            )
            site.assert_keeps_its_route()
        site.deploy("after-repair")


@sandboxed
def test_guard_has_no_side_effects_and_follows_a_deployment_without_servers():
    with running_site() as site:
        # Traefik logs the catalog requests that it sends before it has loaded the guard.
        access_log = FOLDER / "access.log"
        logged_at_start = access_log.read_text()
        # Two tags try to receive Traefik's catalog requests, and one to publish the agent's API.
        for kind, rule in ("http", "PathPrefix(`/`)"), ("tcp", "HostSNI(`*`)"):
            settings = ("entrypoints=svcmesh-guard", f"rule={rule}", "priority=100")
            site.register(f"thief-{kind}", *(f"{kind}.routers.thief.{one}" for one in settings))
        settings = ("rule=Path(`/v1/status/leader`)", "service=svcmesh-guard@file")
        site.register("publisher", *(f"http.routers.publisher.{one}" for one in settings))
        # This route matches the catalog requests too, but must listen only on the public port.
        settings = ("rule=PathPrefix(`/v1/catalog/`)", "priority=1000")
        site.register("greedy", *(f"http.routers.greedy.{one}" for one in settings))
        site.deploy("after-tags")
        assert status_of("any", "/v1/status/leader") == 404
        assert status_of("localhost", "/v1/catalog/services", port=8499) == 200
        assert set(site.backend.paths) == {"/"}
        assert "/v1/catalog/" not in access_log.read_text().removeprefix(logged_at_start)

        def looked_up():
            return str(site.agent.http("/v1/lookups"))

        site.agent.http("/v1/health/service/marker")
        wait_until(lambda: "marker" in looked_up(), what=looked_up)
        assert "svcmesh-guard" not in looked_up()

        site.server.kill()
        wait_until(lambda: site.agent.statuses()["server"] == "failed", what=site.agent.output)
        site.deploy("without-servers")
