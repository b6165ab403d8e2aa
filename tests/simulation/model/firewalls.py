"""Extends the steps with firewalls between the client agents of dc1.

A firewall is no fault: all invariants stay in force, and `heal` and `check` leave it in place. The
rules and time limits are those of docs/discovery/firewalls.md.
"""

import itertools

from tests.simulation.kernel.network import network
from tests.simulation.model.restarts import RestartSteps
from tests.simulation.node import LEFT

USUAL_S, AFTER_CHANGE_S = 2, 5
SPLIT_S, MERGE_S = 10, 3
"""Without servers for `SPLIT_S`, zones can fail each other's hosts. They merge in `MERGE_S`."""
SERVICE = "promise"


class FirewallSteps(RestartSteps):
    def __init__(self, state):
        super().__init__(state)
        self._ports = itertools.count(2000)
        self._had_firewall = False
        """Whether there was a firewall at any time since the last `check`."""

    def firewall(self, shape, action="drop", mode="stateless"):
        """Replace the firewall with one that will `drop` or `reject`. The shape `open` has none."""
        self._cluster.set_firewall(
            shape, rejects=action == "reject", is_stateful=mode == "stateful"
        )
        self._had_firewall |= bool(network.firewall)
        self._state.last_event_at = self._cluster.now
        self._excuse_clients_without_servers()

    def cut(self, first, second):
        self._had_firewall |= first.name[0] == second.name[0] == "c"
        super().cut(first, second)

    def start(self, node):
        if node.is_server and self._lacks_relays():
            now = self._state.relaying_resumed_at = self._cluster.now
            if all(now - one.process.ended_at > SPLIT_S for one in self._cluster.servers()):
                self._state.zones_merged_at = now + MERGE_S
        super().start(node)

    def _lacks_relays(self):
        return self._had_firewall and all(server.is_stopped for server in self._cluster.servers())

    def promise(self, node, departure=""):
        """Time a user event and registrations, and then the `departure` and return of `node`.

        The departure is `leave`, `kill` or `power_off`. Only agents without a fault take part.
        """
        state = self._state
        agents = [one for one in self._cluster.agents() if one not in state.faulty]
        has_server = any(one.is_server for one in agents)
        has_limits = any("limits" in one.settings for one in agents)
        if state.cut_off or has_limits or node not in agents or not has_server:
            return
        ports = {agent: next(self._ports) for agent in agents}
        event = f"{SERVICE}-{ports[node]}"
        node.put(f"event/fire/{event}")
        for agent, port in ports.items():
            agent.begin("PUT", "agent/service/register", {"Name": SERVICE, "Port": port})
        self._expect("an event", agents, lambda one: one.get(f"event/list?name={event}"))
        self._expect_instances("a registration", ports)
        # Nothing is omitted with fewer than three agents: membership.md#suspected-nodes
        if departure and len(agents) >= 3:
            self._time_departure(node, departure, ports)
        for agent in agents:
            agent.put(f"agent/service/deregister/{SERVICE}")

    def _time_departure(self, node, departure, ports):
        others = {agent: port for agent, port in ports.items() if agent is not node}
        self._state.note_fault(node)
        if departure == "leave":
            self._state.withdraw(node)
            node.begin("PUT", "agent/leave")
            self._expect("a leave", others, lambda one: node.node_name in one.members(LEFT))
            node.wait_for_exit()
        else:
            getattr(node, departure)()
            self._expect_instances(departure, others)
        self._cluster.set_join_addresses(node)
        node.start()
        self._expect_instances("a join", ports)
        self._fault(node)

    def _expect_instances(self, change, ports):
        def has_all(agent):
            # A DNS response over UDP has only a few of the instances.
            entries = agent.http("GET", f"health/service/{SERVICE}?routed&stale").json or ()
            healthy = (one for one in entries if one["Checks"][0]["Status"] == "passing")
            return {entry["Service"]["Port"] for entry in healthy} == set(ports.values())

        self._expect(change, ports, has_all)

    def _expect(self, change, agents, has_arrived):
        limit_s = USUAL_S if self._state.quiet_s > AFTER_CHANGE_S else AFTER_CHANGE_S
        for _ in self._cluster.during(limit_s, every_s=0.25):
            if not (agents := [agent for agent in agents if not has_arrived(agent)]):
                return
        self._state.report("firewall-promise", f"{change} has not reached {agents} in {limit_s} s")

    def check(self, scope="all"):
        if self._lacks_relays():
            scope = "all"
        super().check(scope)
        if not self._state.faulty:
            self._had_firewall = bool(network.firewall)

    def _fault(self, *nodes, is_cut_off=False):
        super()._fault(*nodes, is_cut_off=is_cut_off)
        self._excuse_clients_without_servers()

    def _excuse_clients_without_servers(self):
        # Discovery between separated clients stops without servers.
        if self._had_firewall and self._state.faulty.issuperset(self._cluster.servers()):
            clients = {agent for agent in self._cluster.agents() if not agent.is_server}
            self._state.faulty |= clients
            self._state.cut_off |= clients
