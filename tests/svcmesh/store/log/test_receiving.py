"""Assembly of snapshot chunks received from the leader."""

import asyncio
from contextlib import nullcontext
from functools import partial
from io import BytesIO
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.errors import DecodeError, StorageError
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.log import receiving
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.log.receiving import Incoming, Received, SnapshotInbox, SnapshotReceiver
from svcmesh.store.log.snapshot_format import encode_snapshot
from svcmesh.store.log.writer import RaftWriter
from tests.svcmesh.lib.disk.faults import disk_full_error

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


@pytest.fixture
def files(monkeypatch: pytest.MonkeyPatch) -> list[BytesIO]:
    """Return the list of temporary files that have been created."""
    created: list[BytesIO] = []
    monkeypatch.setattr(
        receiving, "anonymous_file", lambda: created.append(BytesIO()) or created[-1]
    )
    return created


def test_abandoned_transfer_frees_its_file_but_a_complete_one_keeps_it(
    files: list[BytesIO],
) -> None:
    inbox = SnapshotInbox()
    for is_last in (False, True, False):
        inbox.add_chunk(OTHER, TERM, 0, b"part", is_last=is_last)
    files[-1].write = Mock(side_effect=disk_full_error())
    assert inbox.add_chunk(OTHER, TERM, 4, b"part", is_last=False) is False
    assert [file.closed for file in files] == [True, False, True]


def new_receiver(disk: MemoryDisk) -> SnapshotReceiver:
    writer = Mock(RaftWriter, run=AsyncMock(side_effect=lambda job: job()))
    return SnapshotReceiver(disk, writer, b"".join)


@pytest.mark.parametrize(
    ("content", "is_newer", "disk_error", "expected"),
    [
        (CONTENT, True, None, Received(FOUNDING, len(CONTENT), b"somestate")),
        (CONTENT, False, None, True),
        (CONTENT[:-1], True, None, False),
        (CONTENT, True, StorageError("full"), False),
    ],
    ids=["newer", "outdated", "corrupt", "disk full"],
)
async def test_snapshot_is_stored_and_returned_only_if_it_is_intact_and_newer(
    files: list[BytesIO], content: bytes, is_newer: bool, disk_error: object, expected: object
) -> None:
    disk = MemoryDisk()
    if disk_error:
        disk.write_snapshot = Mock(side_effect=disk_error)
    receive = partial(new_receiver(disk).receive_chunk, OTHER, TERM, is_newer=lambda _: is_newer)
    assert await receive(7, content[7:], is_last=True) is False
    assert await receive(0, content[:7], is_last=False) is True
    assert await receive(7, content[7:], is_last=True) == expected
    assert files[0].closed
    is_stored = isinstance(expected, Received)
    with nullcontext() if is_stored else pytest.raises(StorageError):
        assert b"".join(disk.open_snapshot().state()) == b"somestate"


async def test_closing_discards_a_partial_snapshot_unless_a_chunk_is_being_written(
    files: list[BytesIO],
) -> None:
    receiver = new_receiver(MemoryDisk())
    receive = partial(receiver.receive_chunk, OTHER, TERM, is_last=False, is_newer=bool)
    await receive(0, b"part")
    writing = asyncio.create_task(receive(4, b"part"))
    await asyncio.sleep(0)
    receiver.close()
    assert (await writing, files[0].closed) == (True, False)
    receiver.close()
    assert files[0].closed
