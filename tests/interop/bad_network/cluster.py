"""Two datacenters of three servers and one client agent, with ACLs, TLS and gossip encryption."""

import contextlib
import http.client
import json
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.interop.bad_network.network import Host
from tests.interop.processes import Svcmesh, wait_until
from tests.interop.sandbox import DEFAULT_DENY, MANAGEMENT_TOKEN, create_token
from tests.interop.tls_files import SVCMESH, run_tls

DATACENTERS = ("dc1", "dc2")
HOSTS = [
    Host(f"dc{site}-{role}", site, number)
    for site in (1, 2)
    for number, role in enumerate(("server1", "server2", "server3", "client"), start=1)
]

APPLICATION_RULES = """
key_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
"""
REQUEST_TIMEOUT_S = 60.0


class Agent(Svcmesh):
    """An agent on its own host."""

    def __init__(self, host: Host, folder: Path) -> None:
        self.host, self.datacenter = host, f"dc{host.site}"
        self.is_server = "server" in host.name
        self.token = ""
        """The ACL token that `request` sends."""
        self._connections: dict[int, http.client.HTTPConnection] = {}
        file = folder / f"{host.name}.json"
        file.write_text(json.dumps(self._settings(folder)))
        flags = f"-hcl={DEFAULT_DENY}", f"-config-file={file}"
        super().__init__(host.name, host.address, folder, *flags)

    def _settings(self, folder: Path) -> dict[str, object]:
        prefix = folder / f"{self.datacenter}-{'server' if self.is_server else 'client'}-consul-0"
        servers = [host for host in HOSTS if "server" in host.name]
        common = {
            "datacenter": self.datacenter,
            "primary_datacenter": "dc1",
            "retry_join": [host.address for host in servers if host.site == self.host.site],
            "retry_interval": "1s",
            "ca_file": str(folder / "consul-agent-ca.pem"),
            "cert_file": f"{prefix}.pem",
            "key_file": f"{prefix}-key.pem",
            "verify_incoming_rpc": True,
            "verify_outgoing": True,
            "verify_server_hostname": True,
        }
        server_only = {
            "server": True,
            "bootstrap_expect": 3,
            "retry_join_wan": [host.address for host in servers],
            "retry_interval_wan": "1s",
            "acl": {"enable_token_replication": True, "tokens": {"replication": MANAGEMENT_TOKEN}},
        }
        return common | server_only if self.is_server else common

    def begin(self) -> None:
        with self.host.entered():
            super().begin()

    def request(self, method: str, path: str, body: str | None = None) -> tuple[int, str]:
        """Send an HTTP request, and return the status and body. Status 0 means no response."""
        with self.connected() as connection:
            try:
                connection.request(method, path, body, {"X-Consul-Token": self.token})
                response = connection.getresponse()
                return response.status, response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                return 0, repr(error)

    @contextlib.contextmanager
    def connected(self) -> Iterator[http.client.HTTPConnection]:
        """Send all requests that this thread makes in the block on one connection."""
        thread = threading.get_ident()
        if thread in self._connections:
            yield self._connections[thread]
            return
        self._connections[thread] = http.client.HTTPConnection(
            self.address, 8500, timeout=REQUEST_TIMEOUT_S
        )
        try:
            yield self._connections[thread]
        finally:
            self._connections.pop(thread).close()

    def retry(self, method: str, path: str, body: str | None = None) -> Any:  # JSON
        """Repeat an idempotent request until it succeeds, and return the response."""
        status, text = 0, ""

        def succeeds() -> bool:
            nonlocal status, text
            status, text = self.request(method, path, body)
            return status == 200

        wait_until(succeeds, what=lambda: f"{method} {path} on {self.name}: {status} {text}")
        return json.loads(text or "null")

    @contextlib.contextmanager
    def hung(self) -> Iterator[None]:
        """Stop the process. Its host still accepts connections and buffers requests."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            wait_until(self._is_stopped, what=f"{self.name} is stopped")
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def throttled(self) -> Iterator[None]:
        """Let the process run for only a few milliseconds at a time, as a CPU limit does."""
        is_over = threading.Event()

        def throttle() -> None:
            while not is_over.wait(0.004):
                self.process.send_signal(signal.SIGSTOP)
                time.sleep(0.06)
                self.process.send_signal(signal.SIGCONT)

        thread = threading.Thread(target=throttle)
        thread.start()
        try:
            wait_until(self._is_stopped, what=f"{self.name} is throttled")
            yield
        finally:
            is_over.set()
            thread.join()

    def _is_stopped(self) -> bool:
        return "State:\tT" in Path(f"/proc/{self.process.pid}/status").read_text()


@contextlib.contextmanager
def killed(*agents: Agent) -> Iterator[None]:
    """Kill `agents` with SIGKILL, and restart them after the block."""
    for agent in agents:
        assert agent.process.poll() is None, f"{agent.name} has crashed"
        agent.kill()
    yield
    for agent in agents:
        agent.begin()


class Cluster:
    """The agents on `HOSTS`. They run until the sandbox ends."""

    def __init__(self, folder: Path) -> None:
        """Start the agents, and wait until all of them accept the application's token."""
        run_tls(SVCMESH, folder, "ca", "create")
        for datacenter in DATACENTERS:
            for kind in ("-server", "-client"):
                run_tls(SVCMESH, folder, "cert", "create", kind, f"-dc={datacenter}")
        self.agents = [Agent(host, folder) for host in HOSTS]
        self._distribute_token()
        self.wait_until_healthy()

    def _distribute_token(self) -> None:
        tokens: list[str] = []

        def create() -> bool:
            # An attempt with an unknown outcome may have taken the policy name.
            name = f"application-{time.monotonic_ns()}"
            tokens.append(create_token(self.agents[0], name, APPLICATION_RULES))
            return True

        wait_until(create, what="a token is created", every_s=0.5)
        for agent in self.agents:
            wait_until(
                lambda agent=agent: agent.request("PUT", "/v1/kv/ready", "")[0] == 403,
                what=f"{agent.name} denies a request without a token",
            )
            agent.token = tokens[0]
            agent.retry("PUT", "/v1/kv/ready", "")

    def wait_until_healthy(self) -> None:
        """Wait until each datacenter has three voters, so that it can lose any one of them."""

        def voters(datacenter: str) -> int:
            path = "/v1/operator/raft/configuration"
            servers = self.client(datacenter).http(path, token=MANAGEMENT_TOKEN)["Servers"]
            return sum(server["Voter"] for server in servers)

        wait_until(lambda: all(voters(dc) == 3 for dc in DATACENTERS), what="three voters")

    def servers(self, datacenter: str) -> list[Agent]:
        return [one for one in self.agents if one.datacenter == datacenter and one.is_server]

    def client(self, datacenter: str) -> Agent:
        return next(a for a in self.agents if a.datacenter == datacenter and not a.is_server)

    def leader_first(self, datacenter: str) -> list[Agent]:
        """Return the servers of `datacenter`, starting with the leader."""
        leader = ""

        def has_leader() -> bool:
            nonlocal leader
            leader = self.client(datacenter).retry("GET", "/v1/status/leader")
            return bool(leader)

        wait_until(has_leader, what=f"{datacenter} has a leader")
        return sorted(self.servers(datacenter), key=lambda one: f"{one.address}:8300" != leader)


def other_datacenter(datacenter: str) -> str:
    return DATACENTERS[1 - DATACENTERS.index(datacenter)]
