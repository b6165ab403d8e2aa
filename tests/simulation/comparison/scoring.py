"""Counts the seconds in which an agent's DNS answers are wrong, summed over the agents.

An answer is compared only with the state of the hosts and the network. No time is allowed for
noticing a change, so a score is useful only for comparing two versions.
"""

from tests.simulation.clients import Query
from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import scheduler

ERRORS = ("missing", "dead", "unreachable", "failed", "empty", "stale")
"""Each kind is counted separately, so that a lasting error cannot hide a different kind."""
RESPONSE_S = 0.5
"""A lookup that takes longer has failed."""
SINGLE_SERVICE = {"name": "single", "port": 5432}
"""A service with one instance. DNS omits that when its host has failed, but not on a suspicion."""
_SINGLE_ERRORS = {"missing": "empty", "dead": "stale", "unreachable": "stale", "failed": "failed"}
"""The kinds under which wrong answers for `SINGLE_SERVICE` are counted."""


def web_service(node):
    """Return the definition of the host's instance, whose port no other instance has."""
    return node.settings["services"][0]


class Scorer:
    """Looks up `single`, and `web` of each datacenter, on each running agent once a second."""

    def __init__(self, cluster, duration_s):
        self.score = dict.fromkeys(ERRORS, 0)
        self.idle_until = 0.0
        """There are no lookups before this time."""
        self._cluster = cluster
        for second in range(duration_s):
            # Steps run at whole seconds.
            scheduler.after(second + 0.25, self._look_up)

    def _look_up(self):
        if scheduler.now < self.idle_until:
            return
        for agent in self._cluster.nodes:
            if agent.is_running:
                queries = {
                    datacenter: Query(agent, f"web.service.{datacenter}.consul", "SRV")
                    for datacenter in self._cluster.datacenters
                }
                single = Query(agent, "single.service.dc1.consul", "SRV")
                scheduler.after(RESPONSE_S, self._count, agent, queries, single)

    def _count(self, agent, queries, single):
        errors = {_SINGLE_ERRORS[one] for one in _errors_in(single, agent, self._hosts("single"))}
        for datacenter, query in queries.items():
            errors.update(_errors_in(query, agent, self._hosts("web", datacenter)))
        for error in errors if agent.is_running else ():
            self.score[error] += 1

    def _hosts(self, name, datacenter="dc1"):
        """Return the host of each instance of a service, by the instance's port."""
        return {
            service["port"]: host
            for host in self._cluster.agents(datacenter)
            for service in host.settings["services"]
            if service["name"] == name
        }


def _errors_in(query, agent, hosts):
    answer = query.wait() if query.is_done() else query.cancel()
    if not answer or answer.code not in ("NOERROR", "NXDOMAIN"):
        yield "failed"
        return
    live = {port: host for port, host in hosts.items() if host.is_up and not host.is_stopped}
    if not live.keys() >= set(answer.values):
        yield "dead"
    for port, host in live.items():
        # Firewalls and rules for single ports block only the traffic between agents.
        if network.is_cut(agent, host):
            if port in answer.values:
                yield "unreachable"
        # The instance of a paused agent may or may not work, so either answer is right.
        elif host.is_running and port not in answer.values:
            yield "missing"
