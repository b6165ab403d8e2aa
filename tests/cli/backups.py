"""Writes snapshots to a backup directory."""

from itertools import count
from pathlib import Path

from cli.commands.snapshot.backup_directory import BackupDirectory
from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.forwarding.archive import write_archive

CLOCK_MS = count()


def write_snapshot(name: str | Path, cluster: str = "a", index: int = 5) -> None:
    members = Membership.of({ServerId("s1")})
    meta = SnapshotMeta(LogIndex(index), Term(1), members, ClusterMeta(ClusterId(cluster)))
    with open(name, "wb") as file:
        write_archive(file, meta, [b"state"], now_ms=next(CLOCK_MS))


def directory(path: Path, lock_key: str = "lock", writer: str = "host") -> BackupDirectory:
    return BackupDirectory(path, lock_key=lock_key, writer=writer)


def back_up(
    path: Path, retain: int, *, cluster: str = "a", index: int = 5, lock_key: str = "lock"
) -> Path:
    backups = directory(path, lock_key)
    file = backups.add(lambda name: write_snapshot(name, cluster, index))
    backups.rotate(file, retain)
    return file


def files(path: Path) -> set[Path]:
    return set(path.glob("svcmesh-*"))
