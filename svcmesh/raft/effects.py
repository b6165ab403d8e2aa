"""What the machine asks of its shell, and what it tells it."""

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
    """Also a server that does not vote, or is no member."""
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Save(Struct, frozen=True):
    """Write to disk, in the order of the tokens; then call `handle_saved` with the last of them.

    An entry takes the place of the one with its index, and of all behind it.
    """

    token: SaveToken
    hard_state: HardState
    """As it is now, changed or not."""
    entries: tuple[LogEntry, ...]


class Send(Struct, frozen=True):
    """Send a message; it may be lost, doubled, late or out of order."""

    to: ServerId
    message: Message
    heading: ClusterHeader | None = None
    """To go with it; None: as releases send it that know of no headings."""


class SendSnapshot(Struct, frozen=True):
    """Bring the latest snapshot to a follower that is too far behind; then `handle_snapshot_sent`.

    It is received by `handle_snapshot` there.
    """

    to: ServerId
    term: Term
    heading: ClusterHeader | None = None
    """To go with it."""


class Committed(Struct, frozen=True):
    """Apply the entries of the log up to `through`, in order."""

    through: LogIndex


class ReadReady(Struct, frozen=True):
    """What has been applied up to `index` may be read; it was committed when the read began."""

    id: ReadId
    index: LogIndex


class ReadFailed(Struct, frozen=True):
    """The leadership that a read relied on is over."""

    id: ReadId


class RoleChanged(Struct, frozen=True):
    """Our role, term, or whom we take for the leader."""

    role: Role
    term: Term
    leader: ServerId | None


class MembersChanged(Struct, frozen=True):
    """This membership is in force, committed or not."""

    members: Membership


class StrangerHeard(Struct, frozen=True):
    """A message was not taken: it is of another group, or of one that does not say which it is."""

    sender: ServerId
    heading: ClusterHeader | None


class SnapshotInstalled(Struct, frozen=True):
    """The log is now what follows a snapshot that came from the leader: restore the state from it.

    The shell has it on disk already; the log on disk may be emptied after the `Save` that follows.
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
    | StrangerHeard
)
