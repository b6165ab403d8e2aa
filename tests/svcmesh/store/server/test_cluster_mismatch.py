"""Deciding whether two servers can be in the same Raft cluster."""

import pytest

from svcmesh.cluster.lan.tags import StoreTag
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta, GroupId
from svcmesh.store.server.cluster_mismatch import ClusterMismatch, kinship, state_told

G, H = GroupId("g"), GroupId("h")
NAMED, HEIR, OTHER = ClusterMeta(G, 1), ClusterMeta(H, 1, (G,)), ClusterMeta(GroupId("x"), 1)
BEING_NAMED = ClusterMeta(G, 0)


@pytest.mark.parametrize(
    ("own", "state", "reads", "why"),
    [
        (NAMED, None, 1, None),
        (NAMED, NAMED, 1, None),
        (NAMED, None, 0, ClusterMismatch.OLDER_RELEASE),
        (NAMED, NAMED, 0, ClusterMismatch.OLDER_RELEASE),
        # An upgrade would not help, so the cluster ID mismatch is reported.
        (NAMED, OTHER, 0, ClusterMismatch.STRANGER),
        (NAMED, NAMELESS, 1, ClusterMismatch.NAMELESS),
        (NAMED, OTHER, 1, ClusterMismatch.STRANGER),
        (HEIR, NAMED, 1, ClusterMismatch.PREDECESSOR),
        (NAMED, HEIR, 1, ClusterMismatch.SUCCESSOR),
        (NAMELESS, NAMED, 1, ClusterMismatch.WE_ARE_NAMELESS),
        # Without cluster IDs, no mismatch can be detected.
        (NAMELESS, NAMELESS, 0, None),
        (BEING_NAMED, NAMELESS, 1, None),
    ],
)
def test_mismatch_is_classified_from_cluster_metadata(
    own: ClusterMeta, state: ClusterMeta | None, reads: int, why: ClusterMismatch | None
) -> None:
    assert kinship(own, state, reads) is why


def test_cluster_metadata_is_parsed_from_gossip_tag() -> None:
    assert state_told(StoreTag(1)) is None
    assert state_told(StoreTag(1, "-")) == NAMELESS
    assert state_told(StoreTag(1, "h", ("g",))) == HEIR
