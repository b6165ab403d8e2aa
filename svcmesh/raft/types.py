"""Raft's vocabulary: terms, log indexes, entries, membership, what is kept on disk."""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple, NewType

import msgpack
from msgspec import Meta, Struct
from msgspec.msgpack import Decoder

from svcmesh.errors import DecodeError
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]

Term = NewType("Term", Number)
LogIndex = NewType("LogIndex", Number)
"""Position in the log, from 1; 0 is before the first entry."""

ServerId = NewType("ServerId", str)
"""A server's node id. Where it is reached is the member table's business."""

ReadId = NewType("ReadId", Number)
SaveToken = NewType("SaveToken", int)

SERVERS_MAX = 64


class EntryKind(IntEnum):
    """What an entry is for."""

    COMMAND = 0
    """For the state machine."""
    NOOP = 1
    """A new leader's first: it commits what earlier terms have left (thesis, 3.6.2, 6.4)."""
    MEMBERS = 2
    """A `Membership`, in force as soon as it is in the log (thesis, 4.1)."""
    CHARTER = 3
    """A `ClusterMeta`. Releases before it cannot read such an entry: they stop there, in no other
    state than the rest."""


class LogEntry(NamedTuple):
    """One entry of the log."""

    index: LogIndex  # type: ignore[assignment]  # a tuple's own `index` is of no use here
    term: Term
    kind: EntryKind
    data: bytes


class Membership(Struct, frozen=True):
    """Who votes, and who only follows. Both sorted, without repetition, disjoint."""

    voters: tuple[ServerId, ...]
    learners: tuple[ServerId, ...] = ()

    @classmethod
    def of(cls, voters: "set[ServerId]", learners: "set[ServerId] | None" = None) -> "Membership":
        """Build one from sets; who votes is no learner."""
        return cls(tuple(sorted(voters)), tuple(sorted((learners or set()) - voters)))

    @property
    def servers(self) -> tuple[ServerId, ...]:
        """All of them."""
        return self.voters + self.learners

    @property
    def quorum(self) -> int:
        """The smallest number of voters that is a majority."""
        return len(self.voters) // 2 + 1

    def voters_changed(self, other: "Membership") -> int:
        """How many servers vote in one of the two only."""
        return len(set(self.voters) ^ set(other.voters))

    def encode(self) -> bytes:
        """As the data of an entry."""
        return bytes(msgpack.packb([self.voters, self.learners]))

    @classmethod
    def decode_untrusted(cls, data: bytes) -> "Membership":
        """Read the data of an entry.

        Raises:
            DecodeError: It is none.
        """
        try:
            voters, learners = _read_membership(data)
        except ValueError as error:
            raise DecodeError("raft-membership", str(error)) from error
        if not voters or len(voters) + len(learners) > SERVERS_MAX:
            raise DecodeError("raft-membership", "1 to 64 servers, at least one voter")
        return cls.of(set(voters), set(learners))


_ServerIds = list[Annotated[ServerId, Meta(min_length=1)]]
_read_membership: Final = Decoder(tuple[_ServerIds, _ServerIds]).decode


class HardState(Struct, frozen=True):
    """What a server must remember across restarts besides its log."""

    term: Term = Term(0)
    voted_for: ServerId | None = None


class SnapshotMeta(Struct, frozen=True):
    """What a snapshot stands for: all entries up to `index`, and what the group was then."""

    index: LogIndex
    term: Term
    members: Membership
    charter: ClusterMeta = NAMELESS
