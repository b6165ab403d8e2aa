"""Decides whether another server belongs to, or can join, the local Raft cluster.

The leader uses the result to exclude servers (`reconciler.py`), and agents use it to report
problems (`mismatch_monitor.py`).

| other server's state | local state | result |
| --- | --- | --- |
| none, or the same cluster ID | any | can join if it supports the cluster version |
| predates cluster IDs | predates cluster IDs | can join, because no mismatch is detectable |
| predates cluster IDs | cluster version 1 or later | `NAMELESS` |
| has a cluster ID | no cluster ID | `WE_ARE_NAMELESS` |
| has a cluster ID | a different ID | `PREDECESSOR`, `SUCCESSOR` or `STRANGER` |
"""

from enum import Enum, auto

from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP, StoreTag
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta, GroupId


class ClusterMismatch(Enum):
    """The reason why another server cannot be in the same Raft cluster as this one."""

    OLDER_RELEASE = auto()
    """The other server does not support the current cluster version."""
    NAMELESS = auto()
    """The other server's state predates the cluster ID."""
    WE_ARE_NAMELESS = auto()
    """The local state predates the cluster ID."""
    PREDECESSOR = auto()
    """The other server's cluster was replaced by the local one in an outage recovery."""
    SUCCESSOR = auto()
    """The other server's cluster replaced the local one in an outage recovery."""
    STRANGER = auto()
    """The other server belongs to an unrelated cluster."""


def kinship(own: ClusterMeta, state: ClusterMeta | None, reads: int) -> ClusterMismatch | None:
    """Return why another server cannot be in the local Raft cluster, or None if it can.

    Args:
        own: The local cluster metadata. The local server must have Raft state.
        state: The other server's cluster metadata, or None if it has no Raft state.
        reads: The highest cluster version that the other server supports.
    """
    mismatch = None if state is None else _between(own, state)
    return mismatch or (ClusterMismatch.OLDER_RELEASE if reads < own.level else None)


def _between(own: ClusterMeta, other: ClusterMeta) -> ClusterMismatch | None:
    if other.group == own.group:
        return None
    if not other.level:
        return ClusterMismatch.NAMELESS if own.level else None
    if not own.group:
        return ClusterMismatch.WE_ARE_NAMELESS
    if other.group in own.former:
        return ClusterMismatch.PREDECESSOR
    return ClusterMismatch.SUCCESSOR if own.group in other.former else ClusterMismatch.STRANGER


def state_told(tag: StoreTag) -> ClusterMeta | None:
    """Return the cluster metadata in a server's gossip tag, or None if it reports no state."""
    if not tag.group:
        return None
    if tag.group == STATE_WITHOUT_GROUP:
        return NAMELESS
    return ClusterMeta(GroupId(tag.group), 1, tuple(map(GroupId, tag.former)))
