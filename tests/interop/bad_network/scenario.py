"""The faults, and the liveness checks during each.

Each fault first shows that it is in effect, and then waits for successful requests and catalog
changes. No fault requires that a particular request succeeds, or that it succeeds quickly.
"""

import base64
import json
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from math import inf
from random import Random

from tests.interop.bad_network.catalog import Registrations
from tests.interop.bad_network.cluster import DATACENTERS, Agent, Cluster, killed, other_datacenter
from tests.interop.bad_network.history import Outcome
from tests.interop.bad_network.network import Network, subnet
from tests.interop.bad_network.probes import datagram_arrives, tcp_round_trip_s
from tests.interop.bad_network.workload import Route, Workload
from tests.interop.processes import wait_until

LARGE_VALUE_BYTES, LARGE_VALUE_COUNT = 250_000, 9
"""In base64, these values make a response of 3 MB."""
TRANSACTION_OPERATIONS_MAX = 64
LONG_HANG_S = 60.0
"""As long as servers remember the result of a cross-datacenter write."""


class Scenario:
    """Injects one fault at a time into a running cluster."""

    def __init__(self, network: Network, cluster: Cluster, workload: Workload, rng: Random) -> None:
        self._network, self._cluster, self._workload, self._rng = network, cluster, workload, rng
        self._registrations = Registrations()
        self._lan_path = cluster.client("dc1").host, cluster.servers("dc1")[0].host
        self._wan_path = cluster.servers("dc1")[0].host, cluster.servers("dc2")[0].host

    def run(self, fault: Callable[[Scenario], None]) -> None:
        """Inject `fault`, and wait for the cluster to recover."""
        _log(f"{fault.__name__} starts")
        fault(self)
        _log(f"{fault.__name__} has ended")
        self.verify_healthy()

    def verify_healthy(self) -> None:
        for path in (self._lan_path, self._wan_path):
            wait_until(lambda path=path: datagram_arrives(*path, size=1400), what="UDP works")
            wait_until(lambda path=path: tcp_round_trip_s(*path) < 0.1, what="TCP works")
        self._verify_service()
        self._cluster.wait_until_healthy()

    def _verify_service(self, *, without: tuple[Agent, ...] = (), wan: bool = True) -> None:
        """Wait until the KV store and the catalog work on all agents except those in `without`."""
        routes = [
            route
            for route in self._workload.routes
            if route.agent not in without and (wan or route.is_local)
        ]
        self._registrations.replace([route.agent for route in routes if route.is_local])
        self._workload.wait_for_progress(routes)
        self._registrations.wait_until_converged(routes)

    def _verify_service_for_a_while(
        self, *, without: tuple[Agent, ...] = (), wan: bool = True
    ) -> None:
        """Repeat `_verify_service` for a random time around that of failure detection."""
        ends_at = time.monotonic() + self._rng.uniform(3, 9)
        self._verify_service(without=without, wan=wan)
        while time.monotonic() < ends_at:
            self._verify_service(without=without, wan=wan)

    def udp_blocked(self) -> None:
        with self._network.dropping("ip protocol udp"):
            assert not datagram_arrives(*self._lan_path)
            assert not datagram_arrives(*self._wan_path)
            self._verify_service_for_a_while()

    def small_mtu(self) -> None:
        with self._network.small_mtu(1280):
            assert not datagram_arrives(*self._lan_path, size=1253)
            wait_until(lambda: datagram_arrives(*self._lan_path, size=1252), what="UDP works")
            self._verify_service_for_a_while()

    def distant_datacenter(self) -> None:
        with self._network.slow_wan(rtt_s=0.7):
            assert tcp_round_trip_s(*self._wan_path) >= 0.7
            # A restarted server has to open its connections over the slow link.
            follower = self._cluster.leader_first(self._rng.choice(DATACENTERS))[-1]
            follower.kill()
            follower.begin()
            self._verify_service()

    def thin_link(self) -> None:
        datacenter = self._rng.choice(DATACENTERS)
        values = [
            self._rng.randbytes(LARGE_VALUE_BYTES // 2).hex() for _ in range(LARGE_VALUE_COUNT)
        ]
        for number, value in enumerate(values):
            self._cluster.client(datacenter).retry("PUT", f"/v1/kv/large/{number}", value)
        reader = self._cluster.client(other_datacenter(datacenter))
        with self._network.slow_wan(rtt_s=0.1, mbit_per_s=4):
            started_at = time.monotonic()
            entries = reader.retry("GET", f"/v1/kv/large/?recurse&dc={datacenter}")
            assert time.monotonic() - started_at > 5.0, "3 MB take 6 s at 4 Mbit/s"
            assert [base64.b64decode(entry["Value"]).decode() for entry in entries] == values
            self._verify_service()

    def flapping_link(self) -> None:
        """Cut the WAN in both directions, and in each direction alone."""
        cuts = [(1, 2), (1,), (2,)]
        for sites in self._rng.sample(cuts, len(cuts)):
            directions = ", ".join(f"{subnet(site)} . {subnet(3 - site)}" for site in sites)
            with self._network.dropping(f"ip saddr . ip daddr {{ {directions} }}"):
                assert tcp_round_trip_s(*self._wan_path) == inf
                self._verify_service_for_a_while(wan=False)
            time.sleep(self._rng.uniform(1, 3))

    def slow_leader(self) -> None:
        """Make the leader apply the log later than its followers, and read from both."""
        datacenter = self._rng.choice(DATACENTERS)
        self._fill(self._cluster.leader_first(datacenter)[0], "bulk/", count=9600)
        leader, follower, _ = self._cluster.leader_first(datacenter)
        # Connect in advance, or the leader would catch up while it accepts the connection.
        with leader.connected(), leader.throttled():
            leader.retry("GET", "/v1/status/leader")
            follower.request("DELETE", "/v1/kv/bulk/?recurse")
            self._read_during_write(Route(follower, datacenter), Route(leader, datacenter))
            self._workload.wait_for_progress([Route(follower, datacenter)])

    def _fill(self, agent: Agent, prefix: str, *, count: int) -> None:
        def write_keys(first: int) -> None:
            numbers = range(first, first + TRANSACTION_OPERATIONS_MAX)
            operations = [{"KV": {"Verb": "set", "Key": f"{prefix}{n}"}} for n in numbers]
            agent.retry("PUT", "/v1/txn", json.dumps(operations))

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(write_keys, range(0, count, TRANSACTION_OPERATIONS_MAX)))

    def _read_during_write(self, first: Route, second: Route) -> None:
        """Write a new key, and read it from `second` as soon as `first` has returned it."""
        key = self._workload.new_key(first.datacenter)
        writer = threading.Thread(target=self._workload.write, args=(first, key))
        writer.start()
        while writer.is_alive():
            if (read := self._workload.read(first, key)) and read.value:
                break
        self._workload.read(second, key)
        writer.join()

    def hung_leaders(self) -> None:
        first, second = (self._cluster.leader_first(dc)[0] for dc in DATACENTERS)
        with first.hung(), second.hung():
            self._verify_service_for_a_while(without=(first, second))

    def killed_leaders(self) -> None:
        leaders = tuple(self._cluster.leader_first(dc)[0] for dc in DATACENTERS)
        with killed(*leaders):
            self._verify_service_for_a_while(without=leaders)

    def hung_forwarder(self) -> None:
        """Keep cross-datacenter writes in a hung server's socket for longer than a minute.

        The client agent may repeat them through another server. The first copies must then have no
        effect when the hung server resumes, even if the remote servers have forgotten them.
        """
        forwarder = self._find_forwarder(self._rng.choice(DATACENTERS))
        with forwarder.hung():
            self._verify_service(without=(forwarder,))
            time.sleep(LONG_HANG_S)
            self._verify_service(without=(forwarder,))

    def killed_datacenter(self) -> None:
        """Restart all servers of a datacenter while writes to it wait in a hung remote server."""
        local = self._rng.choice(DATACENTERS)
        remote = other_datacenter(local)
        forwarder = self._find_forwarder(local)
        with forwarder.hung():
            self._verify_service(without=(forwarder,))
            with killed(*self._cluster.servers(remote)):
                route = Route(self._cluster.client(remote), remote)
                write = self._workload.write(route, self._workload.new_key(remote))
                assert write.outcome is not Outcome.ACKNOWLEDGED
            self._verify_service(without=(forwarder,))

    def _find_forwarder(self, datacenter: str) -> Agent:
        """Return the server that forwards the client agent's requests to the other datacenter."""
        before = {one: one.host.received_bytes() for one in self._cluster.servers(datacenter)}
        path = f"/v1/kv/padding?dc={other_datacenter(datacenter)}"
        self._cluster.client(datacenter).retry("PUT", path, "x" * LARGE_VALUE_BYTES)
        return max(before, key=lambda server: server.host.received_bytes() - before[server])


FAULTS = {
    fault.__name__: fault
    for fault in (
        Scenario.udp_blocked,
        Scenario.small_mtu,
        Scenario.distant_datacenter,
        Scenario.thin_link,
        Scenario.flapping_link,
        Scenario.slow_leader,
        Scenario.hung_leaders,
        Scenario.hung_forwarder,
        Scenario.killed_datacenter,
        Scenario.killed_leaders,
    )
}


def _log(text: str) -> None:
    """Print `text` with the time of the agents' logs and the time of the history."""
    sys.stdout.write(f"{time.strftime('%X')} {time.monotonic():.1f} {text}\n")
