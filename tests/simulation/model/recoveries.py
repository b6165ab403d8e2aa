"""Extends the steps with the return of old state: a missed revocation, and an older snapshot."""

from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model import revocation
from tests.simulation.model.records import KINDS, Storage
from tests.simulation.model.returns import ReturnSteps

SAVE_S = 3
"""The time in which healthy agents receive and save a change of tokens."""
PEER_CHECK_S = 6
"""The time in which a restarted agent compares its tokens with a peer's."""
LOST_WRITES = 5
"""More than a restore adds to the index, so that a recovery would reuse one of theirs."""


class RecoverySteps(ReturnSteps):
    def miss_revocation(self, node):
        """Revoke a token while an agent is down, and start that agent while no server runs.

        A client agent that knows of the revocation keeps running, so the token must be refused:
        acl.md#acls-during-a-server-outage
        """
        state, cluster = self._state, self._cluster
        has_peer = any(not one.is_server and one is not node for one in cluster.agents())
        has_quorum = not node.is_server or len(cluster.servers()) >= 3
        is_possible = cluster.security and node.datacenter == "dc1" and has_peer and has_quorum
        # Behind a firewall between clients, the agent may reach no peer that has the revocation.
        if not is_possible or network.firewall or not self._is_healthy():
            return
        revocation.issue(state)
        token = state.issued_token
        cluster.advance(SAVE_S)
        self.kill(node)
        cluster.wait_until(lambda: revocation.revoke(state) or state.revoked_token is token)
        cluster.advance(SAVE_S)
        for server in cluster.servers():
            self.kill(server)
        self.start(node)
        self.wait(PEER_CHECK_S)
        for path in "catalog/nodes", "agent/services":
            response = node.http("GET", path, token=token["SecretID"])
            if response.status == 200:
                state.report("stays-revoked", f"a revoked token reads {path} on {node}")

    def recover(self, server):
        """Lose the only server, and restore its last snapshot on a new host.

        The clients' external records stay as they are, and no index is reused:
        recovery.md#recovery-when-all-servers-are-lost
        """
        state, cluster = self._state, self._cluster
        clients = [node for node in cluster.nodes if not node.is_server]
        is_possible = clients and cluster.nodes == [server, *clients] and not cluster.security
        if not (is_possible and self._is_healthy() and server.datacenter in self._snapshots):
            return
        snapshot, saved = self._snapshots[server.datacenter]
        self._observer.finish_kv_history(starts_another=False)
        lost_index = max(_write_index(server) for _ in range(LOST_WRITES))
        self._replace_server(server)
        cluster.wait_until(lambda: server.http("PUT", "snapshot", snapshot).status == 200)
        if (index := _write_index(server)) <= lost_index:
            state.report("indexes-rise", f"a write gets the index {index}, after {lost_index}")
        state.had_restore = True
        for record, values in state.values.items():
            if record.kind.storage is Storage.RAFT:
                values.replace(*saved.get(record, {None}))
                if record.kind is KINDS["session"]:
                    values.allow(None)
            elif record.kind.storage is Storage.CATALOG:
                values.recent |= saved.get(record, {None})
            elif record.owner is server:
                values.replace(None)
        self.heal()
        cluster.wait_until(lambda: clients[0].http("PUT", f"agent/join/{server.ip}").status == 200)

    def _replace_server(self, server):
        """Start an empty server with a new name and address, which reaches no other host."""
        self.power_off(server)
        server.wipe()
        self._images.pop(server, None)
        self._state.lost_records.add(server)
        self.rename(server)
        self.move(server)
        self.block("all", server)
        # The model's clients would take its empty catalog for wrong answers.
        on_start, server.on_start = server.on_start, lambda: None
        self.start(server)
        server.on_start = on_start

    def _is_healthy(self):
        return not (self._state.faulty or self._state.cut_off)


def _write_index(server):
    server.put("kv/fence", scheduler.next_number())
    return server.get("kv/fence")[0]["ModifyIndex"]
