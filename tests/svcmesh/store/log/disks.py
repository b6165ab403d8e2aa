"""Raft log entries, and disks that hold them."""

from collections.abc import Sequence
from pathlib import Path

from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ServerId,
    SnapshotMeta,
    Term,
)
from svcmesh.store.log.disk import LoadedState, RaftDisk

ONE = ServerId("one")


def entry(index: int, term: int = 1, data: bytes = b"x") -> LogEntry:
    return LogEntry(LogIndex(index), Term(term), EntryKind.COMMAND, data)


def save(term: int, *entries: LogEntry) -> tuple[HardState, Sequence[LogEntry]]:
    return HardState(Term(term), ONE), entries


def loaded(directory: Path) -> LoadedState:
    disk = RaftDisk(directory)
    state = disk.load()
    disk.close()
    return state


SNAPSHOT = SnapshotMeta(LogIndex(2), Term(1), Membership.of({ONE}))
HELD = (entry(1), entry(2), entry(3, 2))


def populated_disk(directory: Path) -> RaftDisk:
    """Return a disk with a snapshot and the entries after it."""
    disk = RaftDisk(directory)
    disk.load()
    disk.append(*save(2, *HELD))
    disk.write_snapshot(SNAPSHOT, [b"state"])
    disk.rewrite(HardState(Term(2), ONE), HELD[2:])
    return disk


def start_over(disk: RaftDisk) -> None:
    disk.set_aside("replaced")
    disk.rewrite(HardState(), ())
