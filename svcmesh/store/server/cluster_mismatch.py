"""Whether a server is of our group or may become one of it: judged here, for whoever goes by it.

The leader keeps others out (`reconciler.py`), clients and servers say so (`mismatch_monitor.py`).

| what the other has | what we have | |
| --- | --- | --- |
| nothing, or state of our group | | it may come, if its release can read what our log has |
| state from before groups had names | the same | it may come: nobody can tell |
| the same | a name, on every disk | `NAMELESS` |
| state of a group with a name | none | `WE_ARE_NAMELESS` |
| the same | another name | `PREDECESSOR`, `SUCCESSOR` or `STRANGER` |
"""

from enum import Enum, auto

from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP, StoreTag
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta, GroupId


class ClusterMismatch(Enum):
    """Why a server is not in our group, and cannot come as it is."""

    OLDER_RELEASE = auto()
    """It cannot read what the group's log has."""
    NAMELESS = auto()
    """Its state is from before the group had a name."""
    WE_ARE_NAMELESS = auto()
    """Ours is."""
    PREDECESSOR = auto()
    """Its state is of a group that ours has succeeded."""
    SUCCESSOR = auto()
    """Its group has succeeded ours."""
    STRANGER = auto()
    """Its group has nothing to do with ours."""


def kinship(own: ClusterMeta, state: ClusterMeta | None, reads: int) -> ClusterMismatch | None:
    """Why a server is apart from our group; None: it is not, or need not be.

    Args:
        own: Our group's. We have state.
        state: Of which group its state is; None: it has none.
        reads: The level that its release can read.
    """
    found = None if state is None else _between(own, state)
    return found or (ClusterMismatch.OLDER_RELEASE if reads < own.level else None)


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
    """What a server has, by what it says of itself in gossip."""
    if not tag.group:
        return None
    if tag.group == STATE_WITHOUT_GROUP:
        return NAMELESS
    return ClusterMeta(GroupId(tag.group), 1, tuple(map(GroupId, tag.former)))
