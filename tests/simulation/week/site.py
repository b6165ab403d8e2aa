"""The applications on a cluster's hosts, and a record of what the operator has done."""

import itertools
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from random import Random

from tests.simulation.downtime import disagreements
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.kernel.sockets import TcpSocket
from tests.simulation.log import logger

CHECK_INTERVAL_S = 2
DRAIN_S = 5
"""Both as in docs/discovery/rolling-deployments.md"""
PROPAGATION_S = 1.0
"""How long a change may take to reach the other agents."""
MESH_SERVICES = ("web", "db")
"""These have a sidecar, which runs whenever its instance does."""
RECONNECT_S = 5.0
"""How long a server that has started may take to reach the other datacenters."""


@dataclass(eq=False)
class Instance:
    """A process that listens on a port, which is unique in the simulation."""

    service: str
    node: object
    port: int
    tag: str
    listener: TcpSocket | None = None
    serves_since: float = inf
    """When its agent was seen to report it as passing. Infinite while it is withdrawn."""
    stopped_at: float = inf
    """When the process stopped, or infinite."""

    @property
    def id(self):
        return f"{self.service}-{self.port}"


class Site:
    def __init__(self, cluster):
        self.cluster = cluster
        self.rng = Random(scheduler.rng.random())
        self.violations = {}
        self.instances = []
        """The registered instances."""
        self.by_port = {}
        """All instances, including former ones."""
        self.names = []
        """The DNS names that clients look up, such as `blue.api.service`."""
        self.policies = {}
        """Each service's routing policies so far: when each was set, and the tags it selects."""
        self.starting_until = {}
        """Until when each service was starting from zero. Infinite while it is."""
        self._wan_gaps = []
        """The start and end of each restart of the only server of a datacenter."""
        self.downtime_s = Counter()
        """For how long each node was really down. Planned work takes no service down."""
        self.reboots = Counter()
        """How often each node was rebooted without maintenance mode."""
        self.available_since = {}
        """When each running agent started. An agent is removed as soon as it is told to stop."""
        self.scraped = set()
        """The servers that have been added to Prometheus's targets."""
        self.token = ""
        """The applications' ACL token."""
        self.host_numbers = itertools.count(10)
        self._ports = itertools.count(8000)

    def report(self, invariant, text):
        logger.info("violated: %s: %s", invariant, text)
        self.violations.setdefault(invariant, f"at {scheduler.now:.1f} s, {text}")

    def clients(self):
        return [node for node in self.cluster.agents() if not node.is_server]

    def find(self, service=None, *, node=None, tag=None):
        """Return the matching instances on `node`, or else in the first datacenter."""
        return [
            one
            for one in self.instances
            if service in (None, one.service) and tag in (None, one.tag)
            if (one.node is node if node else one.node.datacenter == "dc1")
        ]

    def pause(self, least_s, most_s):
        self.cluster.advance(self.rng.uniform(least_s, most_s))

    def check_downtime(self):
        """Compare one agent's history with its DNS. A change may come between the requests."""
        node = self.rng.choice([*self.available_since])
        services = sorted({one.service for one in self.instances} - self.policies.keys())
        if disagreements(node, services) and (found := disagreements(node, services)):
            self.report("downtime-agrees-with-dns", found[0])

    # Applications, run as by the systemd unit in rolling-deployments.md#other-languages

    def deploy(self, service, nodes, tag=""):
        """Start an instance on each of `nodes`, and let clients look up the service."""
        instances = [Instance(service, node, next(self._ports), tag) for node in nodes]
        self.by_port |= {one.port: one for one in instances}
        self.start(*instances)
        if (name := f"{service}.service") not in self.names:
            self.cluster.advance(PROPAGATION_S)
            self.names.append(name)
        return instances

    def start(self, *instances):
        """Register instances, let their processes start listening, and wait until they pass."""
        with self.first_start(*instances):
            for one in instances:
                self.register(one)
            self.pause(0, 6)
            self.check_downtime()
            for one in instances:
                self.listen(one)
            self.wait_until_passing(*instances)

    @contextmanager
    def first_start(self, *instances):
        """Note which of the services, or of their tags, have nothing but `instances` to answer.

        Even a new service can then have an outage, because `check_downtime` looks it up:
        docs/operate/monitoring.md#what-counts-as-an-outage
        """
        services = [
            one.service
            for one in instances
            if all(other.serves_since == inf for other in self.find(one.service, tag=one.tag))
            or one.node.datacenter != "dc1"
        ]
        self.starting_until |= dict.fromkeys(services, inf)
        yield
        self.cluster.advance(PROPAGATION_S)
        self.starting_until |= dict.fromkeys(services, scheduler.now)

    def register(self, one):
        check = {"TCP": f"127.0.0.1:{one.port}", "Interval": f"{CHECK_INTERVAL_S}s"}
        tags = [one.tag] if one.tag else []
        body = {"ID": one.id, "Name": one.service, "Port": one.port, "Tags": tags, "Check": check}
        if one.service in MESH_SERVICES:
            body["Connect"] = {"SidecarService": {"Checks": [check, {"AliasService": one.id}]}}
        one.node.put("agent/service/register", body)
        if one not in self.instances:
            self.instances.append(one)

    def listen(self, one):
        one.listener, one.stopped_at = TcpSocket(host=one.node), inf
        one.listener.bind(("0.0.0.0", one.port))
        one.listener.listen()
        one.listener.on_ready[self] = lambda sock: scheduler.after(0.01, _close_accepted, sock)

    def wait_until_passing(self, *instances):
        for one in instances:
            self._wait_until_passing(one.node, one.id)
            one.serves_since = scheduler.now
            if one.service in MESH_SERVICES:
                self._wait_until_passing(one.node, f"{one.id}-sidecar-proxy")

    def _wait_until_passing(self, node, service_id):
        path = f"agent/health/service/id/{service_id}"
        self.cluster.wait_until(lambda: node.http("GET", path).status == 200)

    def stop(self, *instances):
        """Deregister instances, and stop their processes after the drain time."""
        for one in instances:
            self.forget(one)
            one.node.put(f"agent/service/deregister/{one.id}")
        self.cluster.advance(DRAIN_S)
        self.exit(*instances)

    def forget(self, one):
        one.serves_since = inf
        self.instances.remove(one)

    def exit(self, *instances):
        for one in instances:
            if one.listener:
                one.listener.close()
                one.listener, one.stopped_at = None, scheduler.now

    def route(self, service, weights, **fields):
        """Set a policy with `weights` by tag, in which "" is all other instances, or delete it."""
        tags = [tag for tag, weight in weights.items() if weight] or [None]
        self.policies.setdefault(service, [(-inf, [None])]).append((scheduler.now, tags))
        node = self.rng.choice(self.cluster.agents())
        targets = [
            {"Name": f"{tag}.{service}".lstrip("."), "Weight": weight}
            for tag, weight in weights.items()
        ]
        if targets:
            node.put(f"routing/{service}", {"Targets": targets, **fields})
        else:
            node.delete(f"routing/{service}")

    # Agents

    def admit(self, *nodes):
        """Let the applications on hosts use their agents."""
        self.available_since |= dict.fromkeys(nodes, scheduler.now)
        self.scraped |= {node for node in nodes if node.is_server}

    def stop_agent(self, node):
        """Send SIGTERM to an agent, and return the instances that leave the cluster with it."""
        del self.available_since[node]
        # docs/discovery/membership.md#stop-restart-or-gracefully-leave
        leaves = node.settings.get("leave_on_terminate", not node.is_server)
        leaves |= node.settings.get("leave_on_shutdown", False)
        withdrawn = [one for one in self.find(node=node) if leaves and one.serves_since < inf]
        for one in withdrawn:
            one.serves_since = inf
        if self.cluster.servers(node.datacenter) == [node]:
            self._wan_gaps.append([scheduler.now, inf])
        node.stop()
        return withdrawn

    def start_agent(self, node):
        """Start an agent, and wait as in docs/operate/upgrading.md#rolling-upgrade"""
        node.start()
        self.admit(node)
        if self.cluster.servers(node.datacenter) == [node]:
            self._wan_gaps[-1][1] = scheduler.now + RECONNECT_S
        peers = self.cluster.agents(node.datacenter)
        self.cluster.wait_until(lambda: all(node.node_name in one.members() for one in peers))
        if node.is_server:
            self.wait_for_autopilot(node.datacenter)

    def had_no_server(self, since, until):
        """Return whether a datacenter's only server was restarting at any time in a period."""
        # Requests between datacenters need a server on each side:
        # docs/reference/server-requests.md#requests-to-other-datacenters
        return any(began_at <= until and since <= ended_at for began_at, ended_at in self._wan_gaps)

    def wait_for_autopilot(self, datacenter="dc1"):
        servers = self.cluster.servers(datacenter)

        def is_healthy():
            state = servers[0].http("GET", "operator/autopilot/state").json or {}
            return state.get("Healthy") and len(state["Voters"]) == len(servers)

        self.cluster.wait_until(is_healthy)

    def retire(self, node):
        """Remove a host permanently, and reload the remaining agents' join addresses."""
        del self.available_since[node]
        self.cluster.retire(node)
        for other in self.cluster.nodes if node.is_server else ():
            other.reload()


def _close_accepted(listener):
    while listener.received:
        listener.accept()[0].close()
