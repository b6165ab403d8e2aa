"""Outputs of the Raft core: I/O requests and events for the driver to handle."""

from enum import StrEnum

from msgspec import Struct

from svcmesh.raft.cluster_meta import ClusterHeader
from svcmesh.raft.messages import Message
from svcmesh.raft.types import (
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ReadId,
    SaveToken,
    ServerId,
    SnapshotMeta,
    Term,
)


class Role(StrEnum):
    FOLLOWER = "follower"
    """Includes non-voters and servers that are not in the membership."""
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Save(Struct, frozen=True):
    """Request to persist the hard state and log entries.

    The driver writes saves in token order, then calls `handle_saved` with the last token written.
    An entry replaces the existing entry at its index and all later entries.
    """

    token: SaveToken
    hard_state: HardState
    """The current term and vote, included even if unchanged."""
    entries: tuple[LogEntry, ...]


class Send(Struct, frozen=True):
    """Request to send a message. It may be lost, duplicated, delayed or reordered."""

    to: ServerId
    message: Message
    header: ClusterHeader | None = None
    """None sends the message in the format of versions that predate cluster headers."""


class SendSnapshot(Struct, frozen=True):
    """Request to send the latest snapshot to a follower that cannot catch up from the log.

    The follower's driver passes the snapshot to `handle_snapshot`. The leader's driver reports the
    outcome with `handle_snapshot_sent`.
    """

    to: ServerId
    term: Term
    header: ClusterHeader | None = None


class Committed(Struct, frozen=True):
    """Entries up to and including `through` are committed and should be applied in order."""

    through: LogIndex


class ReadReady(Struct, frozen=True):
    """The read can be served once the state machine has applied the log up to `index`."""

    id: ReadId
    index: LogIndex


class ReadFailed(Struct, frozen=True):
    """The read could not be confirmed because the leader changed or stepped down."""

    id: ReadId


class RoleChanged(Struct, frozen=True):
    """This server's role or its known leader has changed."""

    role: Role
    term: Term
    leader: ServerId | None


class MembersChanged(Struct, frozen=True):
    """A new membership is in effect. It may not be committed yet."""

    members: Membership


class ClusterMismatchDetected(Struct, frozen=True):
    """A message was dropped because its cluster ID is different or missing."""

    sender: ServerId
    header: ClusterHeader | None


class SnapshotInstalled(Struct, frozen=True):
    """A snapshot from the leader replaced the log, so the state machine must be restored.

    The driver already has the snapshot on disk. It may discard the on-disk log after the `Save`
    that follows this event.
    """

    meta: SnapshotMeta


Effect = (
    Save
    | Send
    | SendSnapshot
    | Committed
    | ReadReady
    | ReadFailed
    | RoleChanged
    | MembersChanged
    | SnapshotInstalled
    | ClusterMismatchDetected
)
