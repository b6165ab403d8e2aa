"""A snapshot file that is too short to hold its checksum is rejected when it is opened."""

from io import BytesIO

import pytest

from svcmesh.errors import DecodeError
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log.snapshot_format import SnapshotFile, encode_snapshot


def test_every_truncation_of_a_snapshot_without_state_is_rejected() -> None:
    meta = SnapshotMeta(LogIndex(7), Term(2), Membership.of({ServerId("a")}))
    whole = b"".join(encode_snapshot(meta, []))
    assert SnapshotFile(BytesIO(whole)).meta == meta
    for size_bytes in range(len(whole)):
        with pytest.raises(DecodeError):
            SnapshotFile(BytesIO(whole[:size_bytes]))
