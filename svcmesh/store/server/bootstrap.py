"""What a server has on its disk when it founds a group, or goes on with what is left of one."""

from msgspec.structs import replace

from svcmesh.raft.cluster_meta import ClusterMeta, GroupId
from svcmesh.raft.machine import Raft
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

FIRST_TERM = Term(1)


def founding_log(
    own_id: ServerId, charter: ClusterMeta
) -> tuple[HardState, SnapshotMeta, list[LogEntry]]:
    """The beginning of a group of one.

    Its name is the first entry: whoever is given the log has it from the start.
    """
    meta = SnapshotMeta(LogIndex(0), Term(0), Membership((own_id,)))
    if not charter.group:
        return HardState(), meta, []
    first = LogEntry(LogIndex(1), FIRST_TERM, EntryKind.CHARTER, charter.encode())
    return HardState(FIRST_TERM), meta, [first]


def successor(
    raft: Raft, applied: LogIndex, group: GroupId, *, level: int
) -> tuple[HardState, SnapshotMeta, list[LogEntry]]:
    """A group of one that succeeds a group whose majority is lost for good.

    It begins with the state as it is, and has all that is in the log of this server, committed or
    not: an operator decided that nobody else will ever say which.
    """
    log = raft.log
    meta = replace(
        log.meta_at(applied),
        members=Membership((raft.own_id,)),
        charter=log.charter.succeeded_by(group, level=max(level, log.charter.level)),
    )
    entries = [
        # Who was a member then is no more.
        entry if entry.kind == EntryKind.COMMAND else entry._replace(kind=EntryKind.NOOP, data=b"")
        for entry in log.between(applied, log.last_index)
    ]
    return HardState(Term(raft.term + 1)), meta, entries
