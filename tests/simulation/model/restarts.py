"""Extends the steps with what a restarted agent can meet: a late join, a snapshot, a revocation."""

from unittest.mock import patch

from tests.simulation.cluster import GOSSIP
from tests.simulation.kernel.network import Connections, network
from tests.simulation.model import revocation
from tests.simulation.model.newcomers import NewcomerSteps
from tests.simulation.model.steps import COMMIT_SPREAD_S

JOIN_DELAY_S = 2.5
FILLER_BYTES = 32 * 1024
"""A server compacts its log only if that has half the size of its last snapshot."""


class RestartSteps(NewcomerSteps):
    def start_with_late_join(self, node):
        """Start an agent whose first gossip connections are lost, so that rumors arrive first."""
        if not node.is_stopped:
            return
        self._state.joined_late.add(node)
        for peer in self._cluster.agents(node.datacenter):
            for link in (node.name, peer.name), (peer.name, node.name):
                network.drop_for(JOIN_DELAY_S, link, Connections(GOSSIP))
        self.start(node)

    def compact(self, node):
        """Let the running servers in the datacenter of `node` replace their logs with snapshots."""
        servers = self._cluster.servers(node.datacenter)
        healthy = [one for one in servers if self._state.must_serve(one, node.datacenter)]
        if not healthy:
            return
        limits = {"SNAPSHOT_ENTRIES": 1, "SNAPSHOT_LOG_BYTES": 0, "TRAILING_ENTRIES": 0}
        with patch.multiple("svcmesh.store.log.snapshots", **limits):
            healthy[0].http("PUT", "kv/filler", bytes(FILLER_BYTES))
            self._cluster.advance(COMMIT_SPREAD_S)

    def issue_token(self):
        """Create the token for the next `revoke_token`."""
        revocation.issue(self._state)
        self._cluster.advance(COMMIT_SPREAD_S)

    def revoke_token(self):
        revocation.revoke(self._state)
