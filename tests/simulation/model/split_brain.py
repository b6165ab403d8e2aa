"""Extends the steps with recoveries after which the other servers return, or never stopped.

Once the two sides have met, only the recovered one acknowledges writes. Of the exceptions in
recovery.md#when-split-brain-is-still-possible, only the time before they meet applies here, because
a cluster of three keeps the recovered server as a member.
"""

from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model.recoveries import RecoverySteps
from tests.simulation.node import ALIVE, FAILED
from tests.simulation.recovery import remove_raft_data, write_peers_file, writes

REPLICATION_S = 2
"""The time in which every healthy server receives the acknowledged writes."""
SEPARATION_S = 8
"""How long the recovered server runs before the others can reach it."""
GOSSIP_S = 120
"""The time in which gossip notices that the two sides are separated, or connects them again."""
CONFIRMATION_S = 1
"""The time in which an old server confirms over RPC what gossip has shown it."""
WATCH_S = 4


class SplitBrainSteps(RecoverySteps):
    def recover_and_return(self, survivor, restarted):
        """Lose two of three servers, recover the third, and boot the two with their old data.

        `restarted` restarts while both clusters exist. Then the two join the recovered cluster.
        """
        if not (lost := self._prepare_recovery(survivor)):
            return
        for server in lost:
            self.power_off(server)
        self._cluster.wait_until(lambda: _lists(survivor, lost, FAILED), within_s=GOSSIP_S)
        self._recover(survivor)
        self.wait(SEPARATION_S)
        for server in lost:
            self.start(server)
        self._expect_one_store(survivor, lost, restarted)
        self._restart_empty(*lost)

    def recover_by_mistake(self, server, restarted, *clients):
        """Recover one of three servers that is cut off with `clients`, heal, and undo the recovery.

        `restarted` restarts while both clusters exist.
        """
        if not (others := self._prepare_recovery(server)):
            return
        self.block("all", server, *clients)
        self._cluster.wait_until(
            lambda: _lists(server, others, FAILED) and _lists(others[0], [server], FAILED),
            within_s=GOSSIP_S,
        )
        self._recover(server)
        self._cluster.wait_until(lambda: writes(others[0]))
        self.wait(SEPARATION_S)
        self.heal()
        self._expect_one_store(server, others, restarted)
        self._restart_empty(server)
        # The manual has the operator restart the applications: recovery.md#undo-a-recovery
        self._observer.restart_store_watchers()

    def _prepare_recovery(self, server):
        """Return the two other servers, or nothing if the cluster does not allow the step."""
        servers = self._cluster.servers(server.datacenter)
        if len(servers) != 3 or server not in servers or not self._is_healthy():
            return []
        self._observer.finish_kv_history(starts_another=False)
        self._cluster.advance(REPLICATION_S)
        return [one for one in servers if one is not server]

    def _recover(self, server):
        """Run the command, or use `peers.json` if the command lacks evidence of an outage."""
        self._state.recovered.add(server)
        if server.http("PUT", "operator/raft/recover").status != 200:
            self.stop(server)
            write_peers_file(server)
            self.start(server)
        self._cluster.wait_until(lambda: writes(server))

    def _restart_empty(self, *servers):
        for server in servers:
            self.stop(server)
            remove_raft_data(server)
            self._state.lost_tokens.add(server)
            self.start(server)

    def _expect_one_store(self, recovered, old_servers, restarted):
        """Once the sides have met, check that the recovered store has every acknowledged write."""
        cluster = self._cluster
        cluster.wait_until(
            lambda: all(_lists(one, [recovered], ALIVE) for one in old_servers),
            within_s=GOSSIP_S,
        )
        cluster.advance(CONFIRMATION_S)
        acknowledged = self._write_everywhere(recovered.datacenter)
        self.kill(restarted)
        acknowledged |= self._write_everywhere(recovered.datacenter)
        self.start(restarted)
        acknowledged |= self._write_everywhere(recovered.datacenter)
        if not writes(recovered):
            self._state.report("recovered-store-works", f"{recovered} accepts no write")
            return
        stored = recovered.http("GET", "kv/one-store/?keys").json or ()
        for key, node in acknowledged.items():
            if key not in stored:
                self._state.report("one-store", f"{node} has written {key}, but not on {recovered}")

    def _write_everywhere(self, datacenter):
        """Write through all running agents for a while. Return the agents by acknowledged key."""
        requests = {}
        for _ in range(WATCH_S):
            for node in self._cluster.nodes:
                if node.is_running:
                    key = f"one-store/{scheduler.next_number()}"
                    requests[key] = node, node.begin("PUT", f"kv/{key}?dc={datacenter}", b"")
            self.wait(1)
        return {
            key: node for key, (node, request) in requests.items() if request.wait().status == 200
        }


def _lists(node, members, status):
    return {member.node_name for member in members} <= set(node.members(status))
