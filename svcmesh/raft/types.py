"""Basic Raft types: terms, log indexes, entries, membership and persistent state."""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple, NewType

import msgpack
from msgspec import Meta, Struct
from msgspec.msgpack import Decoder

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterId, ClusterMeta

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]

Term = NewType("Term", Number)
LogIndex = NewType("LogIndex", Number)
"""A position in the log, starting at 1. Index 0 precedes the first entry."""

ServerId = NewType("ServerId", str)
"""A server's node ID. Its address is looked up in the gossip member table."""

ReadId = NewType("ReadId", Number)
SaveToken = NewType("SaveToken", int)

SERVERS_MAX = 64


class EntryKind(IntEnum):
    """The type of a Raft log entry."""

    COMMAND = 0
    """A command for the state machine."""
    NOOP = 1
    """A new leader's first entry, which commits entries from earlier terms (thesis, 3.6.2, 6.4)."""
    MEMBERS = 2
    """A `Membership`, which takes effect as soon as it is appended (thesis, 4.1)."""
    CLUSTER_META = 3
    """A `ClusterMeta`.

    Versions that predate this type stop at such an entry instead of diverging.
    """


class LogEntry(NamedTuple):
    index: LogIndex  # type: ignore[assignment]  # shadows the unused `tuple.index`
    term: Term
    kind: EntryKind
    data: bytes


class Membership(Struct, frozen=True):
    """A Raft cluster's voters and learners (non-voters), as sorted, disjoint sets of IDs."""

    voters: tuple[ServerId, ...]
    learners: tuple[ServerId, ...] = ()

    @classmethod
    def of(cls, voters: set[ServerId], learners: set[ServerId] | None = None) -> Membership:
        """Build a membership from sets. A server in both sets becomes a voter."""
        return cls(tuple(sorted(voters)), tuple(sorted((learners or set()) - voters)))

    @property
    def servers(self) -> tuple[ServerId, ...]:
        """All voters and learners."""
        return self.voters + self.learners

    @property
    def quorum(self) -> int:
        """The smallest number of voters that is a majority."""
        return len(self.voters) // 2 + 1

    def voters_changed(self, other: Membership) -> int:
        """Return the number of servers that are voters in exactly one of the two memberships."""
        return len(set(self.voters) ^ set(other.voters))

    def encode(self) -> bytes:
        """Serialize the membership as the data of a log entry."""
        return bytes(msgpack.packb([self.voters, self.learners]))

    @classmethod
    def decode_untrusted(cls, data: bytes) -> Membership:
        """Decode a membership from the data of a log entry.

        Raises:
            DecodeError: The data is malformed, has no voters, or has too many servers.
        """
        try:
            voters, learners = _read_membership(data)
        except ValueError as error:
            raise DecodeError("raft-membership", str(error)) from error
        if not voters or len(voters) + len(learners) > SERVERS_MAX:
            raise DecodeError("raft-membership", "expected 1 to 64 servers and at least one voter")
        return cls.of(set(voters), set(learners))


_ServerIds = list[Annotated[ServerId, Meta(min_length=1)]]
_read_membership: Final = Decoder(tuple[_ServerIds, _ServerIds]).decode


class HardState(Struct, frozen=True):
    """The current term and vote, which a Raft server persists along with its log."""

    term: Term = Term(0)
    voted_for: ServerId | None = None


class SnapshotMeta(Struct, frozen=True):
    """A snapshot's last index and term, and the cluster configuration at that index."""

    index: LogIndex
    term: Term
    members: Membership
    cluster_meta: ClusterMeta = NO_CLUSTER_META


class CommitHint(Struct, frozen=True):
    """Identifies a committed log entry, so that a server can remember it across a restart."""

    index: LogIndex
    term: Term
    cluster_id: ClusterId
    """The cluster ID that was in effect at `index`."""
