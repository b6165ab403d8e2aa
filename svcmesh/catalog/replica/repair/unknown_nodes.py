"""Decides how long a sync waits for nodes that a peer's catalog has, but gossip has not reported.

Only the records of members are fetched, so a catalog is no more complete than the member list. A
restarted agent can hear of a few members by rumor long before its join ends. To notice that, it
compares its number of alive peers with that of its *partner*, the peer that it is syncing with.

| During its first sync, the agent has        | Likely cause              | Longest wait           |
|---------------------------------------------|---------------------------|------------------------|
| at least as many peers as its partner       | The node failed earlier   | `UNKNOWN_NODES_WAIT_S` |
| fewer peers, and a nearly whole member list | It has missed a rumor     | `MISSING_PEERS_WAIT_S` |
| fewer peers, and no such list               | Its join has not finished | `MISSING_LIST_WAIT_S`  |

Later syncs use the first row. Every wait is limited, because gossip may never report the node: it
may have failed before this agent joined, or this agent may refuse to admit it.
"""

from math import inf
from typing import Final

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.repair.syncing import SyncState
from svcmesh.lib.loop.bounded_dict import BoundedDict

UNKNOWN_NODES_WAIT_S: Final = 0.2
MISSING_PEERS_WAIT_S: Final = 1.0
MISSING_LIST_WAIT_S: Final = 30.0
WHOLE_LIST_SHARE: Final = 3 / 4
"""A member list counts only if the agent has at least this share of its partner's peers.

A shorter one may have come from another agent that has just restarted.
"""
UNKNOWN_NODES_MAX: Final = 65_536


class UnknownNodes:
    """Remembers when each node was first seen in a peer's catalog without being a member."""

    def __init__(self, sync: SyncState) -> None:
        self._sync = sync
        self._seen_at: BoundedDict[NodeId, float] = BoundedDict(UNKNOWN_NODES_MAX)

    def note(self, node_id: NodeId, *, now: float) -> float:
        """Record that a peer has listed this node, and return the seconds since one first did."""
        seen_at = self._seen_at[node_id] = self._seen_at.get(node_id, now)
        return now - seen_at

    def wait_s(self, partner_peer_count: int) -> float:
        """Return how long after its first listing an unknown node keeps the sync from finishing."""
        if self._sync.awaits_members:
            return inf
        if self.lacks_member_list(partner_peer_count):
            return MISSING_LIST_WAIT_S
        if self._starts_with_fewer_peers(partner_peer_count):
            return MISSING_PEERS_WAIT_S
        return UNKNOWN_NODES_WAIT_S

    def lacks_member_list(self, partner_peer_count: int) -> bool:
        """Return whether the first sync lacks more members than a missed rumor would explain."""
        share = WHOLE_LIST_SHARE if self._sync.has_member_list() else 1
        return self._starts_with_fewer_peers(share * partner_peer_count)

    def _starts_with_fewer_peers(self, count: float) -> bool:
        return not self._sync.stage.has_synced and self._sync.peer_count < count
