"""Assembly of snapshot chunks received from the leader."""

import asyncio

import pytest

from svcmesh.errors import DecodeError
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log import receiving
from svcmesh.store.log.receiving import Incoming, SnapshotInbox
from svcmesh.store.log.snapshot_format import encode_snapshot

OWN, OTHER = ServerId("own"), ServerId("other")
TERM = Term(1)
FOUNDING = SnapshotMeta(LogIndex(0), Term(0), Membership((OWN,)))
CONTENT = b"".join(encode_snapshot(FOUNDING, [b"some", b"state"]))


def test_inbox_returns_snapshot_after_last_chunk() -> None:
    async def main() -> None:
        inbox = SnapshotInbox()
        assert inbox.add_chunk(OTHER, TERM, 0, CONTENT[:7], is_last=False) is True
        whole = inbox.add_chunk(OTHER, TERM, 7, CONTENT[7:], is_last=True)
        assert isinstance(whole, Incoming)
        with whole.file:
            snapshot, loaded = await whole.load(b"".join)
        assert (snapshot.meta, loaded) == (FOUNDING, b"somestate")

    asyncio.run(main())


def test_corrupt_snapshot_is_rejected() -> None:
    async def main() -> None:
        damaged = CONTENT[:-40] + b"!" + CONTENT[-39:]
        whole = SnapshotInbox().add_chunk(OTHER, TERM, 0, damaged, is_last=True)
        assert isinstance(whole, Incoming)
        with whole.file, pytest.raises(DecodeError):
            await whole.load(b"".join)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("sender", "term", "offset"), [(OWN, TERM, 7), (OTHER, Term(2), 7), (OTHER, TERM, 8)]
)
def test_chunk_with_wrong_sender_term_or_offset_is_rejected(
    sender: ServerId, term: Term, offset: int
) -> None:
    inbox = SnapshotInbox()
    assert inbox.add_chunk(OTHER, TERM, 7, b"without a beginning", is_last=True) is False
    inbox.add_chunk(OTHER, TERM, 0, CONTENT[:7], is_last=False)
    assert inbox.add_chunk(sender, term, offset, CONTENT[7:], is_last=True) is False
    inbox.drop()


def test_new_transfer_replaces_partial_one() -> None:
    inbox = SnapshotInbox()
    inbox.add_chunk(OTHER, TERM, 0, b"of another time", is_last=False)
    inbox.add_chunk(OTHER, TERM, 0, CONTENT[:7], is_last=False)
    whole = inbox.add_chunk(OTHER, TERM, 7, CONTENT[7:], is_last=True)
    assert isinstance(whole, Incoming)
    with whole.file:
        assert whole.size_bytes == len(CONTENT)


def test_oversized_snapshot_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiving, "SNAPSHOT_BYTES_MAX", 10)
    inbox = SnapshotInbox()
    assert inbox.add_chunk(OTHER, TERM, 0, b"ten bytes.", is_last=False) is True
    assert inbox.add_chunk(OTHER, TERM, 10, b"!", is_last=True) is False
    inbox.drop()


def test_snapshot_is_rejected_when_disk_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiving, "anonymous_file", lambda: open("/dev/full", "r+b"))  # noqa: SIM115 -- closed by the inbox
    # A chunk this small is buffered, so the error occurs on the final flush.
    assert SnapshotInbox().add_chunk(OTHER, TERM, 0, b"part", is_last=True) is False
