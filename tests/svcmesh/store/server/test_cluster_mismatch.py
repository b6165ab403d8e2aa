"""Deciding whether two servers can be in the same Raft cluster."""

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterId, ClusterMeta
from svcmesh.store.server.cluster_mismatch import (
    ClusterMismatch,
    cluster_meta_from_tag,
    find_mismatch,
)

G, H = ClusterId("g"), ClusterId("h")
NAMED, HEIR, OTHER = ClusterMeta(G, 1), ClusterMeta(H, 1, (G,)), ClusterMeta(ClusterId("x"), 1)
BEING_NAMED = ClusterMeta(G, 0)


@pytest.mark.parametrize(
    ("own", "state", "reads", "why"),
    [
        (NAMED, None, 1, None),
        (NAMED, NAMED, 1, None),
        (NAMED, None, 0, ClusterMismatch.OLDER_RELEASE),
        (NAMED, NAMED, 0, ClusterMismatch.OLDER_RELEASE),
        # An upgrade would not help, so the cluster ID mismatch is reported.
        (NAMED, OTHER, 0, ClusterMismatch.UNRELATED),
        (NAMED, NO_CLUSTER_META, 1, ClusterMismatch.PEER_HAS_NO_ID),
        (NAMED, OTHER, 1, ClusterMismatch.UNRELATED),
        (HEIR, NAMED, 1, ClusterMismatch.PREDECESSOR),
        (NAMED, HEIR, 1, ClusterMismatch.SUCCESSOR),
        (NO_CLUSTER_META, NAMED, 1, ClusterMismatch.LOCAL_HAS_NO_ID),
        # Without cluster IDs, no mismatch can be detected.
        (NO_CLUSTER_META, NO_CLUSTER_META, 0, None),
        (BEING_NAMED, NO_CLUSTER_META, 1, None),
    ],
)
def test_mismatch_is_classified_from_cluster_metadata(
    own: ClusterMeta, state: ClusterMeta | None, reads: int, why: ClusterMismatch | None
) -> None:
    assert find_mismatch(own, state, reads) is why


def test_cluster_metadata_is_parsed_from_gossip_tag() -> None:
    assert cluster_meta_from_tag(StoreTag(1)) is None
    assert cluster_meta_from_tag(StoreTag(1, "-")) == NO_CLUSTER_META
    assert cluster_meta_from_tag(StoreTag(1, "h", ("g",))) == HEIR
