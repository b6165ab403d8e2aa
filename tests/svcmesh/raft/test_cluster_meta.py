"""Cluster ID checks on messages, and the stored form of cluster metadata."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import NAMELESS, ClusterHeader, ClusterMeta, GroupId, is_heard
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log.snapshot_format import sealed, sealed_in_memory

G, H = GroupId("g"), GroupId("h")
META = SnapshotMeta(LogIndex(7), Term(3), Membership((ServerId("s1"),)))


@pytest.mark.parametrize(
    ("own", "heading", "heard"),
    [
        (ClusterMeta(G, 1), ClusterHeader(G, 1, False), True),
        (ClusterMeta(G, 1), ClusterHeader(G, 0, False), True),
        (ClusterMeta(G, 1), ClusterHeader(H, 1, False), False),
        (ClusterMeta(G, 1), None, False),
        # While an ID is being assigned, some servers lack it, and two IDs may be proposed.
        (NAMELESS, None, True),
        (NAMELESS, ClusterHeader(G, 0, False), True),
        (ClusterMeta(H, 0), ClusterHeader(G, 0, False), True),
        (ClusterMeta(G, 0), None, True),
        # From cluster version 1 on, every member has the ID.
        (NAMELESS, ClusterHeader(G, 1, False), False),
        (ClusterMeta(H, 0), ClusterHeader(G, 1, False), False),
    ],
)
def test_message_is_accepted_according_to_cluster_header(
    own: ClusterMeta, heading: ClusterHeader | None, heard: bool
) -> None:
    assert is_heard(own, heading) is heard


@given(st.binary(max_size=40))
def test_arbitrary_bytes_raise_only_decode_error(data: bytes) -> None:
    for read in (ClusterMeta.decode_untrusted, ClusterHeader.unpack_untrusted):
        with suppress(DecodeError):
            read(data)


def test_recovered_cluster_records_its_latest_predecessors() -> None:
    cluster_meta = ClusterMeta(GroupId("g0"), 1)
    for number in range(1, 12):
        cluster_meta = cluster_meta.succeeded_by(GroupId(f"g{number}"), level=1)
    assert cluster_meta.former[-1] == "g10"
    assert ClusterMeta.decode_untrusted(cluster_meta.encode()) == cluster_meta
    assert NAMELESS.succeeded_by(G, level=1) == ClusterMeta(G, 1)


@pytest.mark.parametrize("charter", [NAMELESS, ClusterMeta(G, 1, (H,))])
def test_snapshot_stores_cluster_metadata_or_keeps_old_format(
    charter: ClusterMeta,
) -> None:
    meta = SnapshotMeta(META.index, META.term, META.members, charter)
    content = b"".join(sealed(meta, [b"state"]))
    assert sealed_in_memory(content).meta == meta
    # Check the number of fields, because version 0.1.0 requires exactly three.
    fields = content[len(b"svcmesh raft snapshot 1\n") + 4]
    assert fields == (0x93 if charter == NAMELESS else 0x94)
