"""Extends the steps with partitions that resemble firewalls, and checks DNS on both sides.

The probes excuse most answers of an agent that is cut off. These steps record which hosts such an
agent must still return or omit: docs/discovery/firewalls.md#when-no-server-is-reachable
"""

from itertools import permutations, product
from typing import NamedTuple

from tests.simulation.kernel.network import network
from tests.simulation.model import probes
from tests.simulation.model.firewalls import FirewallSteps
from tests.simulation.model.records import port_of
from tests.simulation.node import Node

GRADUAL_S_MAX = 60
"""A partition that takes longer to become complete can be mistaken for a firewall."""
FAR_SIDE_S = 30
"""A rack omits the hosts beyond a partition this long after it has lost its last server."""
ESTABLISHED_S = 90
"""The age from which a firewall is not mistaken for a partition."""
NOTICE_S = 12
"""The time in which a small side notices its cut: failures.md#the-small-side-of-a-partition"""
SHORT_OUTAGE_S, SMALL_SIDE_S = 20, 35
"""Until the first, `?passing` on a small side keeps all live members. From the second on, it has
only the hosts on that side."""
NEIGHBOR_S = 10
"""From then on, the time in which a change reaches the other agents on that side."""


class Expectation(NamedTuple):
    """From `due_at` on, the DNS of `agent` must return, or must omit, the instance on `host`."""

    invariant: str
    agent: Node
    host: Node
    is_returned: bool
    due_at: float


class PartitionSteps(FirewallSteps):
    def __init__(self, state):
        super().__init__(state)
        self._until_next_event = []
        """The expectations that end with any further fault or change of the network."""
        self._deaths = []
        """The expectations about dead hosts. Each ends with a fault of its own agent or host."""
        self._degraded_at = None
        """When an uplink began to fail, if that is the only fault."""
        self._small_side_since = None
        """When a small side was cut off, if nothing else has happened since."""
        self._firewall_changed_at = 0.0

    def degrade_uplink(self, loss, *rack):
        """Let `rack` lose the other `clients`, the `servers`, or a percentage of its packets."""
        cluster, is_only_fault = self._cluster, self._is_open_and_healthy()
        self._fault(*rack, is_cut_off=True)
        self._degraded_at = cluster.now if is_only_fault else None
        for near, far in product(rack, self._outside(rack)):
            if isinstance(loss, int):
                cluster.lose_packets(near, far, loss / 100)
            elif far.is_server == (loss == "servers"):
                cluster.cut(near, far)

    def cut_uplink(self, *rack):
        """Separate the clients in `rack` from all other hosts."""
        now = self._cluster.now
        is_sudden = self._is_open_and_healthy()
        began_at = now if is_sudden else self._degraded_at
        self.block("all", *rack)
        if is_sudden and 4 * len(rack) <= len(self._cluster.agents()):
            self._state.small_side = dict.fromkeys(rack, True)
            self._small_side_since = now
        if began_at is None or now - began_at > GRADUAL_S_MAX:
            return
        for agent, host in permutations(self._cluster.agents(), 2):
            is_near = (agent in rack) == (host in rack)
            invariant = "near-side-is-returned" if is_near else "far-side-is-excluded"
            expectation = Expectation(invariant, agent, host, is_near, now + FAR_SIDE_S)
            self._until_next_event.append(expectation)

    def change_on_small_side(self, node):
        """Register an instance and fail its check, and time both on the neighbors of `node`."""
        state = self._state
        if not state.small_side.get(node):
            return
        self._cluster.advance(max(0, NOTICE_S - state.quiet_s))
        port = next(self._ports)
        node.register("neighbor", port)
        self._expect_on_neighbors(node, [port])
        node.put("agent/check/fail/service:neighbor")
        self._expect_on_neighbors(node, [])
        node.put("agent/service/deregister/neighbor")

    def _expect_on_neighbors(self, node, ports):
        behind = self._state.synced_peers(node)
        for _ in self._cluster.during(NEIGHBOR_S, every_s=0.5):
            behind = [one for one in behind if one.dns("neighbor.service").values != ports]
            if not behind:
                return
        text = f"a change on {node} has not reached {behind} in {NEIGHBOR_S} s"
        self._state.report("small-side-is-current", text)

    def cut_zones(self, *zones):
        """Cut the link between two of the zones 0, 1 and 2. Host N is in zone N modulo 3."""
        agents, is_only_fault = self._cluster.agents(), self._is_open_and_healthy()
        first, second = ([one for one in agents if _zone_of(one) == zone] for zone in zones)
        self._fault(*first, *second, is_cut_off=True)
        self._cluster.isolate(*first, among=second)
        if is_only_fault:
            pairs = [pair for pair in permutations(agents, 2) if network.is_open(*pair)]
            self._expect_returned("reachable-zone-is-returned", pairs)

    def lose_servers(self, how):
        """Apply the step `stop`, `kill` or `power_off` to all servers of dc1."""
        is_healthy = not (self._state.faulty or self._state.cut_off)
        is_established = self._cluster.now - self._firewall_changed_at >= ESTABLISHED_S
        servers = self._cluster.servers()
        for server in servers:
            getattr(self, how)(server)
        if is_healthy and is_established:
            pairs = permutations(self._outside(servers), 2)
            self._expect_returned("firewall-outlasts-servers", pairs)

    def start_servers(self):
        """End `lose_servers`. Unlike `start`, this keeps the expectations of that event."""
        expectations = self._until_next_event
        for server in self._cluster.servers():
            self.start(server)
        self._until_next_event = expectations

    def kill(self, node):
        self._die(node, super().kill)

    def power_off(self, node):
        self._die(node, super().power_off)

    def _die(self, node, end_process):
        neighbors = [
            agent
            for agent in self._cluster.agents(node.datacenter)
            if agent is not node and agent.is_running and node.is_running
            if network.is_open(agent, node)
        ]
        end_process(node)
        limit_s = probes.DETECTION_S if len(neighbors) > 1 else probes.ALONE_DETECTION_S
        due_at = self._cluster.now + limit_s
        for agent in neighbors:
            self._deaths.append(Expectation("dead-neighbor", agent, node, False, due_at))

    def firewall(self, *words):
        super().firewall(*words)
        self._firewall_changed_at = self._cluster.now
        self._end_expectations()

    def heal(self):
        super().heal()
        self._end_expectations()

    def wait(self, duration_s):
        super().wait(duration_s)
        self._check_expectations()
        if self._small_side_since is not None:
            for agent in self._state.small_side:
                self._check_passing(agent, self._cluster.now - self._small_side_since)

    def _check_passing(self, agent, cut_off_s):
        response = agent.http("GET", "health/service/web?passing")
        entries = response.json if response.status == 200 else []
        found = {entry["Node"]["Node"] for entry in entries}
        text = f"{agent} returns {sorted(found)} after {cut_off_s:.0f} s"
        if cut_off_s < SHORT_OUTAGE_S and not found.issuperset(agent.members()):
            self._state.report("short-outage-drops-no-member", text)
        if cut_off_s >= SMALL_SIDE_S and found != {one.node_name for one in self._state.small_side}:
            self._state.report("small-side-is-passing", text)

    def _check_expectations(self):
        now, answers = self._cluster.now, {}
        for invariant, agent, host, is_returned, due_at in self._until_next_event + self._deaths:
            if now < due_at or not agent.is_running:
                continue
            if agent not in answers:
                answers[agent] = agent.dns("web.service")
            if (port_of(host) in answers[agent].values) != is_returned:
                verb = "omits" if is_returned else "still returns"
                self._state.report(invariant, f"{agent} {verb} {host}: {answers[agent]}")

    def _expect_returned(self, invariant, pairs):
        now = self._cluster.now
        self._until_next_event += [Expectation(invariant, *pair, True, now) for pair in pairs]

    def _end_expectations(self):
        self._until_next_event, self._degraded_at, self._small_side_since = [], None, None

    def _fault(self, *nodes, is_cut_off=False):
        super()._fault(*nodes, is_cut_off=is_cut_off)
        self._end_expectations()
        self._deaths = [one for one in self._deaths if {one.agent, one.host}.isdisjoint(nodes)]

    def _is_open_and_healthy(self):
        return not (self._state.faulty or self._state.cut_off or self._had_firewall)

    def _outside(self, hosts):
        return [agent for agent in self._cluster.agents() if agent not in hosts]


def _zone_of(node):
    return int(node.name[1:]) % 3
