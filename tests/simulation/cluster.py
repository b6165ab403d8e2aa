"""A simulated cluster of up to five datacenters: its hosts, its network and its clock."""

import random

from tests.faults.firewall_shapes import blocked_pairs
from tests.simulation.kernel.network import EVERYTHING, network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.log import ClusterLog, logger
from tests.simulation.node import Node
from tests.simulation.security import Security

RPC, GOSSIP, WAN_GOSSIP = 8300, 8301, 8302

ROLES = {
    "s": ("dc1", True),
    "c": ("dc1", False),
    "t": ("dc2", True),
    "d": ("dc2", False),
    "u": ("dc3", True),
    "e": ("dc3", False),
    "v": ("dc4", True),
    "w": ("dc5", True),
}
"""The datacenter of a host and whether it is a server, by the first letter of its name."""

WAN_ROUND_TRIPS_S = (0.04, 0.08, 0.15, 0.3, 0.3)
"""What schedules with several datacenters choose from."""

JUMP_S_MAX = 12 * 3600
"""Agents run between jumps of this length, so that they can renew their certificates."""


class Cluster:
    def __init__(self, directory, seed):
        scheduler.seed(seed)
        random.seed(seed)
        self.directory = directory
        self.log = ClusterLog(directory / "cluster.log")
        self.nodes = []
        self.security = None

    def __getitem__(self, name):
        return next(node for node in self.nodes if node.name == name)

    @property
    def datacenters(self):
        return sorted({node.datacenter for node in self.nodes})

    def agents(self, datacenter="dc1"):
        return [node for node in self.nodes if node.datacenter == datacenter]

    def servers(self, datacenter="dc1"):
        return [node for node in self.agents(datacenter) if node.is_server]

    # Hosts

    def start(self, names, *, secure=False, **settings):
        """Start agents, wait until they have formed a cluster, and return their nodes.

        In `names`, such as "s1 s2 s3 c1 t1 d1", `s` and `c` are servers and clients in dc1, `t`
        and `d` those in dc2, and `u` and `e` those in dc3; `ROLES` has more. The first server of
        each datacenter is its leader. `secure` selects the settings of `svcmesh init`: encryption,
        TLS and ACLs. Requests then have a management token. A later call adds agents.
        """
        return self.launch(self.add(names, **settings), secure=secure)

    def launch(self, nodes, *, secure=False):
        """Do the rest of `start` for hosts from `add`."""
        if secure and not self.security:
            self.security = Security(self)
        for node in nodes:
            if self.security:
                self.security.enroll(node)
            node.start()
            self.advance(0.05)
        self.wait_until(lambda: all(map(self._has_joined, nodes)), within_s=120)
        for node in nodes:
            if self.servers(node.datacenter)[:1] == [node]:
                self.elect(node)
        return nodes

    def add(self, names, **settings):
        """Create hosts as `start` does, but do not start their agents."""
        nodes = []
        for name in names.split():
            datacenter, is_server = ROLES[name[0]]
            ip = f"10.{datacenter[-1]}.{0 if is_server else 1}.{name[1:]}"
            nodes.append(Node(name, datacenter, ip, self.directory / name, {"server": is_server}))
        self.nodes += nodes
        for node in nodes:
            self.set_join_addresses(node)
            if node.is_server:
                servers = self.servers(node.datacenter)
                node.settings["bootstrap_expect"] = servers[0].settings.get(
                    "bootstrap_expect", len(servers)
                )
            node.settings |= settings
        return nodes

    def start_unrelated(self, names, **settings):
        """Start another cluster with the same datacenter name and keys, outside of `nodes`."""
        own, self.nodes = self.nodes, []
        try:
            return self.start(names, **settings)
        finally:
            self.nodes = own

    def retire(self, node):
        """Remove a host permanently, as the manual says, and update the others' join addresses.

        A running agent leaves, and a stopped one is force-left. The agents use the new addresses
        after their next start or reload.
        """
        logger.info("retire %s", node)
        self.nodes.remove(node)
        if node.is_running:
            node.leave()
        elif running := [other for other in self.agents(node.datacenter) if other.is_running]:
            running[0].put(f"agent/force-leave/{node.node_name}")
        node.power_off()
        for other in self.nodes:
            self.set_join_addresses(other)

    def replace(self, node, name, **settings):
        """Start the host `name`, retire `node` once it has joined, and return the new host."""
        [new] = self.add(name, **settings)
        new.settings.pop("bootstrap_expect", None)
        self.launch([new])
        self.retire(node)
        return new

    def set_join_addresses(self, node):
        servers = self.servers(node.datacenter)
        node.settings["retry_join"] = _host_names(servers or self.agents(node.datacenter))
        if node.is_server:
            remote = [other for other in self.nodes if other.is_server and other not in servers]
            node.settings["retry_join_wan"] = _host_names(remote)

    def _has_joined(self, node):
        assert node.is_running, f"{node} exited with {node.process.exit_code}"
        for datacenter in self.datacenters:
            expected = {other.node_name for other in self.agents(datacenter) if other.is_running}
            listed = node.http("GET", f"catalog/nodes?dc={datacenter}").json or ()
            if not expected <= {entry["Node"] for entry in listed}:
                return False
        if node.is_server:
            return node.node_name in node.voters()
        # A server answers the lookups above until the client has synced.
        return node.http("GET", "status/ready").status == 200

    def leader(self, datacenter="dc1"):
        """Return a running server that considers itself the leader, or None."""
        for node in self.servers(datacenter):
            if node.is_running and node.http("GET", "status/leader").json == f"{node.ip}:{RPC}":
                return node
        return None

    def elect(self, server):
        """Transfer the leadership to `server`."""
        if self.wait_until(lambda: self.leader(server.datacenter)) is not server:
            node_id = server.get("agent/self")["Config"]["NodeID"]
            server.post(f"operator/raft/transfer-leader?id={node_id}")
            self.wait_until(lambda: self.leader(server.datacenter) is server)

    # The network

    def drop(self, source, target, traffic=EVERYTHING):
        """Drop packets in one direction: all, those to one port, or with "udp", all datagrams."""
        logger.info("drop %s from %s to %s", traffic, source, target)
        network.dropped.setdefault((source.name, target.name), set()).add(traffic)

    def cut(self, first, second, traffic=EVERYTHING):
        """Drop packets between two hosts in both directions."""
        self.drop(first, second, traffic)
        self.drop(second, first, traffic)

    def isolate(self, *nodes, traffic=EVERYTHING, among=None):
        """Cut the links between `nodes` and all other hosts, or the other hosts in `among`."""
        for other in self.nodes if among is None else among:
            for node in nodes if other not in nodes else ():
                self.cut(node, other, traffic)

    def set_firewall(self, shape, *, rejects=False, is_stateful=False):
        """Separate the clients of dc1, until the shape is `open`. `heal` does not remove this.

        A stateful firewall passes replies in the direction that it otherwise blocks.
        """
        logger.info("firewall: %s, rejects: %s, stateful: %s", shape, rejects, is_stateful)
        clients = [node.name for node in self.agents() if not node.is_server]
        network.firewall = dict.fromkeys(blocked_pairs(shape, clients), rejects)
        network.flows = {} if is_stateful else None

    def lose_packets(self, first, second, share):
        """Lose a share of the UDP and TCP packets between two hosts, in both directions."""
        logger.info("lose %s of the packets between %s and %s", share, first, second)
        network.link_loss[first.name, second.name] = share
        network.link_loss[second.name, first.name] = share

    def lose_datagrams(self, share):
        network.udp_loss = share

    def set_wan_round_trip(self, seconds, *, between=()):
        """Set the round-trip time `between` two datacenters, or all others. `heal` keeps it."""
        logger.info("the round trip %s takes %s s", " to ".join(between) or "of the WAN", seconds)
        if between:
            network.link_delays_s[frozenset(between)] = seconds / 2
        else:
            network.wan_delay_s = seconds / 2

    def stall_wan(self, seconds):
        """Hold back all packets between the datacenters, as in a latency spike."""
        network.wan_stalled_until = self.now + seconds

    def heal(self):
        """Repair the network."""
        logger.info("heal the network")
        network.dropped.clear()
        network.link_loss.clear()
        network.udp_loss = 0.0

    # Time

    @property
    def now(self):
        return scheduler.now

    def advance(self, seconds):
        scheduler.run(seconds)

    def during(self, seconds, *, every_s=1.0):
        """Advance the clock by `seconds`, and yield at the start and after each `every_s`."""
        end_at = self.now + seconds
        yield
        while self.now < end_at:
            self.advance(min(every_s, end_at - self.now))
            yield

    def wait_until(self, condition, *, within_s=60):
        """Advance the clock until `condition()` is true, and return its result."""
        __tracebackhide__ = True
        for _ in self.during(within_s, every_s=min(within_s / 100, 1)):
            if result := condition():
                return result
        raise AssertionError(f"the condition is still false after {within_s} simulated seconds")

    def skip(self, *, hours):
        """Let hours pass in a few jumps, which cost almost no CPU time.

        To an agent, a jump looks like a stall of its process: Raft holds an election, and `doctor`
        can report it for two minutes. Confirm a surprising result with `advance`.
        """
        logger.info("skip %s hours", hours)
        end_at = self.now + hours * 3600
        while self.now < end_at:
            # A request that is in progress during the jump would time out.
            scheduler.run(2, lambda: not network.in_flight_count and scheduler.is_idle_for(0.003))
            scheduler.jump(max(0, min(end_at - self.now, JUMP_S_MAX)))
            self.advance(12 if self.security else 5)


def _host_names(nodes):
    """Return names that resolve to the current addresses of `nodes`."""
    return [f"{node.name}.test" for node in nodes]
