"""Cluster ID checks on messages, and the stored form of cluster metadata."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import (
    NO_CLUSTER_META,
    ClusterHeader,
    ClusterId,
    ClusterMeta,
    accepts_header,
)
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log.snapshot_format import encode_snapshot, open_snapshot_bytes

G, H = ClusterId("g"), ClusterId("h")
META = SnapshotMeta(LogIndex(7), Term(3), Membership((ServerId("s1"),)))


@pytest.mark.parametrize(
    ("own", "heading", "heard"),
    [
        (ClusterMeta(G, 1), ClusterHeader(G, 1, False), True),
        (ClusterMeta(G, 1), ClusterHeader(G, 0, False), True),
        (ClusterMeta(G, 1), ClusterHeader(H, 1, False), False),
        (ClusterMeta(G, 1), ClusterHeader(H, 0, False), False),
        (ClusterMeta(G, 1), None, False),
        # While an ID is being assigned, some servers lack it, and two IDs may be proposed.
        (NO_CLUSTER_META, None, True),
        (NO_CLUSTER_META, ClusterHeader(G, 0, False), True),
        (ClusterMeta(H, 0), ClusterHeader(G, 0, False), True),
        (ClusterMeta(G, 0), None, True),
        (ClusterMeta(G, 0), ClusterHeader(G, 1, False), True),
        # From cluster version 1 on, every member has the ID.
        (NO_CLUSTER_META, ClusterHeader(G, 1, False), False),
        (ClusterMeta(H, 0), ClusterHeader(G, 1, False), False),
    ],
)
def test_message_is_accepted_according_to_cluster_header(
    own: ClusterMeta, heading: ClusterHeader | None, heard: bool
) -> None:
    assert accepts_header(own, heading) is heard


@given(st.binary(max_size=40))
def test_arbitrary_bytes_raise_only_decode_error(data: bytes) -> None:
    with suppress(DecodeError):
        ClusterMeta.decode_untrusted(data)


def test_recovered_cluster_records_its_latest_predecessors() -> None:
    cluster_meta = ClusterMeta(ClusterId("g0"), 1)
    for number in range(1, 12):
        cluster_meta = cluster_meta.succeeded_by(ClusterId(f"g{number}"), version=1)
    assert cluster_meta.predecessors[-1] == "g10"
    assert ClusterMeta.decode_untrusted(cluster_meta.encode()) == cluster_meta
    assert NO_CLUSTER_META.succeeded_by(G, version=1) == ClusterMeta(G, 1)


@pytest.mark.parametrize("charter", [NO_CLUSTER_META, ClusterMeta(G, 1, (H,))])
def test_snapshot_stores_cluster_metadata_or_keeps_old_format(
    charter: ClusterMeta,
) -> None:
    meta = SnapshotMeta(META.index, META.term, META.members, charter)
    content = b"".join(encode_snapshot(meta, [b"state"]))
    assert open_snapshot_bytes(content).meta == meta
    # Check the number of fields, because version 0.1.0 requires exactly three.
    fields = content[len(b"svcmesh raft snapshot 1\n") + 4]
    assert fields == (0x93 if charter == NO_CLUSTER_META else 0x94)
