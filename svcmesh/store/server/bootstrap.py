"""Initial Raft state for bootstrapping a cluster or recovering from a loss of quorum."""

from msgspec.structs import replace

from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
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


def bootstrap_state(
    own_id: ServerId, cluster_meta: ClusterMeta
) -> tuple[HardState, SnapshotMeta, list[LogEntry]]:
    """Return the (hard state, snapshot metadata, log) of a new single-server Raft cluster.

    If `cluster_meta` has a cluster ID, it is the first log entry, so every server that replicates
    the log learns it first. Otherwise the log is empty.
    """
    meta = SnapshotMeta(LogIndex(0), Term(0), Membership((own_id,)))
    if not cluster_meta.cluster_id:
        return HardState(), meta, []
    first = LogEntry(LogIndex(1), FIRST_TERM, EntryKind.CLUSTER_META, cluster_meta.encode())
    return HardState(FIRST_TERM), meta, [first]


def recovery_state(
    raft: Raft, applied: LogIndex, cluster_id: ClusterId, *, cluster_version: int
) -> tuple[HardState, SnapshotMeta, list[LogEntry]]:
    """Return the (hard state, snapshot metadata, log) for recovering from a loss of quorum.

    The result describes a new cluster with only this server. It starts from the applied state and
    keeps all later commands in the local log, committed or not, because no other server remains to
    say which were committed.
    """
    log = raft.log
    meta = replace(
        log.meta_at(applied),
        members=Membership((raft.own_id,)),
        cluster_meta=log.cluster_meta.succeeded_by(
            cluster_id, version=max(cluster_version, log.cluster_meta.version)
        ),
    )
    entries = [
        # Drop old membership and metadata changes, which do not apply to the new cluster.
        entry if entry.kind == EntryKind.COMMAND else entry._replace(kind=EntryKind.NOOP, data=b"")
        for entry in log.between(applied, log.last_index)
    ]
    return HardState(Term(raft.term + 1)), meta, entries
