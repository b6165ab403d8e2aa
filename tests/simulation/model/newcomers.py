"""Extends the steps with new hosts that could take themselves for their whole datacenter.

The model does not track the hosts that these steps add, so each must be the last of its schedule.
"""

from gossip.driver.joins import STAGGER_S
from tests.simulation.kernel.network import network
from tests.simulation.model.records import port_of
from tests.simulation.model.split_brain import SplitBrainSteps
from tests.simulation.node import FAILED

JOIN_S = 8
"""The time in which hosts that have dialed a cluster return its instances."""
REBUILD_S = 20
"""How long a rebuilt datacenter stays without clients."""


class NewcomerSteps(SplitBrainSteps):
    def scale_out(self, silent_count):
        """Start three clients whose join addresses are each other, silent hosts and one server.

        They must give no empty result: catalog-guarantees.md#while-an-agent-starts
        """
        cluster = self._cluster
        if not self._admits_newcomers():
            return
        server, new = cluster.servers()[0], cluster.add("c101 c102 c103")
        silent = [f"10.1.9.{number + 1}" for number in range(silent_count)]
        for node in new:
            node.settings["retry_join"] = [*(one.ip for one in new), *silent, server.ip]
            node.start()
        for _ in cluster.during(JOIN_S + silent_count * STAGGER_S, every_s=0.2):
            for node in new:
                self._expect_no_empty_result("new-hosts-wait", node, "dc1")
        for node in new:
            if port_of(server) not in node.dns("web.service").values:
                self._state.report("new-hosts-join", f"{node} omits {server}")

    def rebuild(self, server):
        """Lose the only server of dc2, and start a new one that only joins the WAN pool at first.

        dc1 must get no empty result: recovery.md#what-other-datacenters-get-during-a-rebuild
        """
        cluster = self._cluster
        if not self._admits_newcomers():
            return
        s1, caller = cluster.servers()[0], cluster.agents()[-1]
        client = next(node for node in cluster.agents("dc2") if not node.is_server)
        self.power_off(server)
        lost = f"{server.node_name}.dc2"
        cluster.wait_until(lambda: lost in s1.members(FAILED, wan=True), within_s=300)
        [new] = cluster.add("t101", retry_join=[], retry_join_wan=[s1.ip], bootstrap_expect=1)
        new.start()
        for _ in cluster.during(REBUILD_S):
            self._expect_no_empty_result("rebuilt-is-unknown", caller, "dc2")
        client.put(f"agent/join/{new.ip}")
        cluster.advance(JOIN_S)
        if port_of(client) not in caller.dns("web.service.dc2").values:
            self._state.report("rebuilt-is-known", f"{caller} omits {client}")

    def _expect_no_empty_result(self, invariant, agent, datacenter):
        answer = agent.dns(f"web.service.{datacenter}")
        response = agent.http("GET", f"health/service/web?dc={datacenter}")
        if answer.code == "NXDOMAIN" or response.json == []:
            self._state.report(invariant, f"{agent} gives {answer} and {response}")

    def _admits_newcomers(self):
        """Return whether a new host needs neither credentials nor a rule in a firewall."""
        return self._is_healthy() and not (self._cluster.security or network.firewall)
