"""Extends the steps with hosts that reuse a running host's name or a dead host's address.

Neither is a fault of the running host, so all invariants about its instances and sessions still
apply: docs/operate/troubleshooting.md#duplicate-node-names-and-ids
"""

import copy
import ipaddress
import itertools
from math import inf

from tests.simulation import clients
from tests.simulation.model import probes, records
from tests.simulation.model.partitions import PartitionSteps
from tests.simulation.node import Node

JOIN_S = 5
"""The time in which all agents list a new host: firewalls.md"""
NEW_HOSTS_MAX = 2
"""New hosts stay in the cluster, and make the rest of the schedule more expensive."""


class ReuseSteps(PartitionSteps):
    def __init__(self, state):
        super().__init__(state)
        self._numbers = itertools.count(20)
        self._duplicates = {}
        """The second host with each host's name. Duplicates are not in `Cluster.nodes`."""
        self._address_reused_at = {}
        """When each new host took its address."""

    def duplicate(self, node):
        """Start a second host with the name, settings and network rules of a running one."""
        if not node.is_running or node in self._duplicates:
            return
        cluster, number = self._cluster, next(self._numbers)
        name, ip = f"x{number}", f"10.{node.datacenter[-1]}.3.{number}"
        settings = copy.deepcopy(node.settings)
        settings.pop("bootstrap_expect", None)
        duplicate = Node(name, node.datacenter, ip, cluster.directory / name, settings)
        duplicate.rule_name = node.name
        if cluster.security:
            # A duplicate server is not admitted to Raft, and so cannot resolve any other token.
            duplicate.token = settings["acl"]["tokens"]["agent_master"] = "duplicate-secret"
        duplicate.settings["services"] = []
        cluster.set_join_addresses(duplicate)
        self._duplicates[node] = duplicate
        self._state.duplicated_until[node] = inf
        duplicate.start()

    def end_duplicate(self, node, how):
        """Let the duplicate of `node` `stop`, `leave` or `power_off`."""
        duplicate = self._duplicates.pop(node, None)
        if duplicate and duplicate.is_running:
            self._check_name_holder(node)
            getattr(duplicate, how)()
            self._state.duplicate_ended_at[duplicate.rule_name] = self._cluster.now
            self._check_name_holder(node)
        if duplicate:
            # If the duplicate has taken the name, it keeps it until it is declared failed.
            held_s = probes.DETECTION_S if node in self._state.faulty else 0
            self._state.duplicated_until[node] = self._cluster.now + held_s

    def _check_name_holder(self, node):
        for agent in self._agents_that_must_know(node):
            if records.port_of(node) not in agent.dns("web.service").values:
                self._state.report("name-holder-stays", f"{agent} omits {node}")

    def reuse_address(self, node):
        """Add a client at the address of a host without power, which gets another address."""
        state, cluster = self._state, self._cluster
        can_join = not state.cut_off and all(map(state.has_quorum, cluster.datacenters))
        is_dead = node.is_stopped and not node.is_up
        if not (is_dead and can_join) or len(self._address_reused_at) == NEW_HOSTS_MAX:
            return
        ip = node.ip
        self.move(node)
        [new] = cluster.add(f"{'c' if node.datacenter == 'dc1' else 'd'}{next(self._numbers)}")
        new.change_address(ip)
        new.settings["services"] = records.configured_services(new, state.names)
        if cluster.security:
            cluster.security.enroll(new)
            # Restoring an earlier snapshot would delete the new host's token.
            self._snapshots.clear()
        self._watch_starts(new)
        new.start()
        self._address_reused_at[new] = cluster.now
        cluster.advance(JOIN_S)
        self.write("session", new, "a", records.PRESENT)

    def wait(self, duration_s):
        super().wait(duration_s)
        for node, reused_at in self._address_reused_at.items():
            self._check_name_holder(node)
            if self._cluster.now - reused_at > probes.DETECTION_S:
                self._check_reverse_name(node)

    def _check_reverse_name(self, node):
        name = ipaddress.ip_address(node.ip).reverse_pointer
        for agent in self._agents_that_must_know(node):
            found = clients.resolve(agent, name, "PTR").values
            if [one.partition(".")[0] for one in found] != [node.node_name]:
                self._state.report("reverse-name", f"{agent} calls the address of {node} {found}")

    def _agents_that_must_know(self, node):
        agents = self._cluster.agents(node.datacenter)
        healthy = [agent for agent in agents if agent not in self._state.faulty]
        return healthy if node in healthy else []

    def promise(self, node, departure=""):
        # A duplicate gets the name of a host that leaves or fails, so that host cannot return.
        super().promise(node, "" if node in self._duplicates else departure)

    def check(self, scope="all"):
        for node in list(self._duplicates):
            self.end_duplicate(node, "stop")
        super().check(scope)
