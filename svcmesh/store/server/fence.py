"""Keeps a server out of Raft while its cluster has been replaced by an outage recovery.

The servers that a recovery left out can return, or may never have stopped. If they kept a leader,
two stores would acknowledge writes and grant the same lock. They yield, whatever their number:
otherwise, returning servers would stop a correct recovery. Their data stays as it is, because each
side may have writes that the other lacks, and only an operator can choose.

| Another server runs a cluster that was recovered from | It fences this server if |
| --- | --- |
| this cluster | it is a Raft member |
| a predecessor of this cluster | it was a member, and this server is now the only one |

Any other server runs a copy of the data or has been replaced, and must not stop a working cluster.
`mismatch_monitor.py` reports it.

Any host with the gossip key can publish a tag, so the other server must confirm its tag by RPC. The
fence lasts while that server is failed, because it may only be restarting. It ends when that server
has left or its tag changes. It is not saved, so that a restart ends it if that server is gone.
"""

import asyncio
from collections.abc import Iterable

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcPool
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.store.server.cluster_mismatch import cluster_meta_from_tag
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.peer_discovery import PeerDiscovery
from svcmesh.store.server.status import ServerStatus, fetch_status


class RecoveryFence:
    """Fences the local Raft node while another server's recovery replaces its cluster."""

    def __init__(self, consensus: Consensus, pool: RpcPool, discovery: PeerDiscovery) -> None:
        self._consensus, self._pool, self._discovery = consensus, pool, discovery
        self._recovered: dict[str, KnownServer] = {}
        """The servers that fence this one, by node ID."""

    @property
    def recovered_names(self) -> list[str]:
        """The node names of the servers that fence this one. Empty if it is not fenced."""
        return sorted(server.name for server in self._recovered.values())

    async def update(self, servers: Iterable[KnownServer]) -> None:
        """Begin or end the fence. `servers` is the result of `Servers.known`."""
        by_id = {server.id: server for server in servers}
        claimants = [
            server
            for server in by_id.values()
            if server.presence is not ServerLiveness.LEFT
            and self._must_yield_to(server.id, cluster_meta_from_tag(server.store))
        ]
        confirmations = await asyncio.gather(*map(self._is_confirmed, claimants))
        self._recovered = {
            server.id: server
            for server, is_confirmed in zip(claimants, confirmations, strict=True)
            if is_confirmed
        }
        self._consensus.set_fenced(is_fenced=bool(self._recovered))

    async def _is_confirmed(self, server: KnownServer) -> bool:
        """Return whether `server` has confirmed by RPC the recovery that its tag claims."""
        if server.id in self._recovered:
            return True
        if server.presence is not ServerLiveness.ALIVE:
            return False
        status = await fetch_status(self._pool, server.address)
        return (
            isinstance(status, ServerStatus)
            and status.id == server.id
            and self._must_yield_to(server.id, status.state)
        )

    def _must_yield_to(self, server_id: str, other: ClusterMeta | None) -> bool:
        """Apply the table in the module's docstring to a server with the cluster `other`."""
        raft = self._consensus.raft
        own, members = raft.cluster_meta, raft.members.servers
        if other is None or server_id == raft.own_id:
            return False
        if other.cluster_id in (own.cluster_id, *own.predecessors):
            return False
        if own.cluster_id in other.predecessors:
            return server_id in members
        is_rival = not set(own.predecessors).isdisjoint(other.predecessors)
        return is_rival and len(members) == 1 and self._discovery.was_member(server_id)
