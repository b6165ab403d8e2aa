"""Watches a cluster while time passes: runs the clients, the probes and the inspections."""

from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.log import logger
from tests.simulation.model import probes, revocation
from tests.simulation.model.convergence import Inspection, NotConvergedError
from tests.simulation.model.impatience import ImpatientClients
from tests.simulation.model.workload import WATCHED_PATHS, KvClients, Watcher
from tests.simulation.node import FAILED

CONVERGENCE_S = 90
JUMP_ECHO_S = 120
"""To an agent, a clock jump is a stall, which stays in its measurements for this long."""
RESTORED_SESSION_S = 600
"""A restored session waits this long for its node: migration.md#migrate-with-a-snapshot"""
STOPPED_DUPLICATE_S = 120
"""How long a firewall can hide that an agent with a duplicate name has stopped.

See "`svcmesh doctor` reports a duplicate that has stopped" in
tests/transient-faults.md
"""
WATCHERS_PER_AGENT = 3
POLL_S_MAX = 5.0


class Observer:
    def __init__(self, state):
        self._state, self._cluster = state, state.cluster
        self._kv_clients = KvClients(state.cluster.nodes)
        self._impatient = ImpatientClients(state.cluster.nodes)
        self._revoked_reads = {}
        """The agent of each request in progress that has a revoked token."""
        self._watchers = []
        for node in state.cluster.nodes:
            first, *paths = scheduler.rng.sample(WATCHED_PATHS, WATCHERS_PER_AGENT)
            self._watchers.append(Watcher([node, *state.cluster.agents(node.datacenter)], first))
            self._watchers += [Watcher([node], path) for path in paths]

    def converge(self, nodes):
        """Return the records' values once the agents agree, or report a violation and return None.

        `nodes` are the agents that must keep running.
        """
        started_at = self._cluster.now
        end_at = max(started_at + CONVERGENCE_S, self._state.last_jump_at + JUMP_ECHO_S)
        grace_s = RESTORED_SESSION_S if self._state.had_restore else 0
        while not self._state.violations:
            now = self._cluster.now
            self.run_clients(min(2 + (now - started_at) / 3, end_at - now), is_settling=True)
            is_last_try = self._cluster.now >= end_at
            for node in nodes:
                if node.is_stopped:
                    self._state.report("keeps-running", f"{node} has exited")
                self._remove_old_names(node)
            try:
                return Inspection(self._state, self._watchers).run()
            except NotConvergedError as error:
                logger.info("not converged: %s: %s", *error.args)
                if is_last_try and grace_s and error.args[0] == "sessions-end":
                    self._cluster.advance(grace_s)
                    end_at, grace_s = self._cluster.now + POLL_S_MAX, 0
                elif is_last_try and (until := self._excused_until(error)) > self._cluster.now:
                    end_at = until
                elif is_last_try:
                    self._state.report(*error.args)
        return None

    def _excused_until(self, error):
        """Return until when `STOPPED_DUPLICATE_S` excuses a failed inspection, or else 0."""
        ended_at = self._state.duplicate_ended_at
        hidden = [ended_at[target] for _, target in network.firewall if target in ended_at]
        is_excused = hidden and "two agents have the name" in error.args[1]
        return max(hidden) + STOPPED_DUPLICATE_S if is_excused else 0

    def _remove_old_names(self, node):
        # This is the operator's job: docs/operate/cluster-operations.md#remove-a-host
        if self._state.old_names and node.is_running and node.is_listening():
            for name in self._state.old_names.intersection(node.members(FAILED)):
                node.http("PUT", f"agent/force-leave/{name}")

    def finish_kv_history(self, *, starts_another=True):
        for text in self._kv_clients.finish() if self._kv_clients else ():
            self._state.report("linearizable", text)
        self._kv_clients = KvClients(self._cluster.nodes) if starts_another else None

    def restart_store_watchers(self):
        for watcher in self._watchers:
            if watcher.path.startswith(("kv/", "session/")):
                watcher.restart()

    def run_clients(self, duration_s, *, is_settling=False):
        # Most wrong results follow an event closely, so the pauses start short.
        cluster = self._cluster
        end_at, pause_s = cluster.now + duration_s, max(0.01, self._state.quiet_s)
        while cluster.now < end_at:
            cluster.advance(min(pause_s, POLL_S_MAX, end_at - cluster.now + 1e-6))
            pause_s *= 3
            for client in filter(None, (*self._watchers, self._kv_clients)):
                client.poll()
            self._impatient.poll(may_write=not is_settling)
            node = scheduler.rng.choice([*cluster.nodes, *self._state.last_affected * 2])
            self._use_revoked_token(node)
            self.probe(node)

    def _use_revoked_token(self, node):
        state, reads = self._state, self._revoked_reads
        for request in [one for one in reads if one.is_done()]:
            revocation.check_read(state, reads.pop(request), request.wait())
        if node.is_running and node in state.faulty:
            reads |= dict.fromkeys(revocation.begin_reads(state, node), node)

    def probe(self, node):
        state, rng = self._state, scheduler.rng
        if not node.is_running:
            return
        lookups = state.lookups(node)
        probes.probe_lookups(state, node, rng.sample(lookups, min(3, len(lookups))))
        if state.must_serve(node, datacenter := rng.choice(self._cluster.datacenters)):
            probes.probe_write(state, node, datacenter)
