"""Malformed snapshot files are rejected, and reading one takes bounded memory."""

from io import BytesIO
from itertools import islice

import pytest

from svcmesh.errors import DecodeError
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log import snapshot_format
from svcmesh.store.log.snapshot_format import SnapshotFile, encode_snapshot

META = SnapshotMeta(LogIndex(7), Term(2), Membership.of({ServerId("a")}))


def encoded(*state: bytes) -> bytes:
    return b"".join(encode_snapshot(META, state))


def test_every_truncation_of_a_snapshot_without_state_is_rejected() -> None:
    whole = encoded()
    assert SnapshotFile(BytesIO(whole)).meta == META
    for size_bytes in range(len(whole)):
        with pytest.raises(DecodeError):
            SnapshotFile(BytesIO(whole[:size_bytes]))


def test_file_with_another_header_is_rejected_when_it_is_opened() -> None:
    with pytest.raises(DecodeError):
        SnapshotFile(BytesIO(encoded().replace(b"snapshot 1", b"snapshot 2")))


def test_metadata_is_read_only_up_to_its_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    size_bytes = int.from_bytes(encoded().removeprefix(snapshot_format.HEADER)[:4])
    monkeypatch.setattr(snapshot_format, "META_BYTES_MAX", size_bytes)
    assert SnapshotFile(BytesIO(encoded())).meta == META
    monkeypatch.setattr(snapshot_format, "META_BYTES_MAX", size_bytes - 1)
    with pytest.raises(DecodeError):
        SnapshotFile(BytesIO(encoded()))


def test_state_is_read_in_bounded_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_format, "READ_CHUNK_BYTES", 2)
    with SnapshotFile(file := BytesIO(encoded(b"state"))) as snapshot:
        assert list(snapshot.state()) == [b"st", b"at", b"e"]
    assert file.closed


def test_file_that_shrinks_after_it_was_opened_is_rejected() -> None:
    snapshot = SnapshotFile(file := BytesIO(encoded(bytes(100))))
    file.truncate(snapshot.size_bytes - 50)
    with pytest.raises(DecodeError):
        list(islice(snapshot.state(), 10))
