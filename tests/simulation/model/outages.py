"""The invariant that every real outage is reported: monitoring.md#what-counts-as-an-outage

A name that had an answer, is still looked up and now has none, and that the schedule did not
withdraw, is an outage within a minute on every server that has synced.
"""

from tests.simulation.model.probes import DETECTION_S
from tests.simulation.model.records import KINDS

REPORT_S = 60
PAUSE_S = 10
WATCHED_KINDS = KINDS["service"], KINDS["check"]


class OutageWatch:
    def __init__(self, state):
        self._state, self._cluster = state, state.cluster
        self._answered = {}
        """For each agent and lookup that got an answer, the agent's process at that time."""

    def note_answers(self):
        """Look up all names. Call this only while the agents agree."""
        for node in self._askers():
            for lookup in self._state.lookups(node):
                is_watched = lookup.kind in WATCHED_KINDS and lookup.datacenter == node.datacenter
                if is_watched and node.dns(lookup.dns_name(node)).values:
                    self._answered[node, lookup] = node.process
                    self._state.withdrawn.discard(lookup)

    def run(self, let_time_pass):
        """Keep asking for the names that have lost their answer, until they must be outages."""
        started_at, failing_since = self._cluster.now, {}
        while not self._state.violations:
            now, asked = self._cluster.now, self._asked()
            failing_since = {
                (node, lookup): failing_since.get((node, lookup), now)
                for node, lookup in asked
                if node.dns(lookup.dns_name(node)).code == "NXDOMAIN"
            }
            may_fail = now - started_at < DETECTION_S and any(
                self._is_lost(one) for _, one in asked
            )
            if not may_fail and all(now - at >= REPORT_S for at in failing_since.values()):
                for node, lookup in failing_since:
                    self._check_servers(node, lookup)
                return
            if now - started_at > DETECTION_S + 2 * REPORT_S:
                return  # The answers come and go.
            let_time_pass(PAUSE_S)

    def _askers(self):
        """Return the running clients, and the servers that have no clients."""
        agents = self._cluster.agents
        return [
            node
            for node in self._cluster.nodes
            if node.is_running
            if not node.is_server or all(one.is_server for one in agents(node.datacenter))
        ]

    def _asked(self):
        return [
            (node, lookup)
            for (node, lookup), process in self._answered.items()
            if node.is_running and node.process is process and lookup not in self._state.withdrawn
        ]

    def _is_lost(self, lookup):
        """Return whether a name is about to lose its answer, once gossip has noticed a fault."""
        hosts = self._state.instances(lookup, self._state.recent_values)[1].values()
        return bool(hosts) and all(
            not one.is_running or one in self._state.cut_off for one in hosts
        )

    def _check_servers(self, node, lookup):
        for server in self._cluster.servers(node.datacenter):
            # A server learns of the lookups from the reports of the client's agent.
            is_informed = server is node or self._state.cut_off.isdisjoint((node, server))
            if not (server.is_running and is_informed):
                continue
            metrics = server.http("GET", "agent/metrics/services")
            healthy = server.http("GET", f"health/service/{lookup.service}?passing&uncounted").json
            series = (
                f'consul_service_outage{{service="{lookup.service}",name="{lookup.service}"}} 1'
            )
            if metrics.status == 200 and healthy == [] and series not in metrics.text:
                text = f"{server} reports no outage of {lookup.service}, which fails on {node}"
                self._state.report("outage-is-reported", text)
