"""Events that the gossip library delivers to the application."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from gossip.swim.effects import (
    IoRequest,
    MessageDropped,
    NameConflict,
    PingedWhileAlone,
    PushPullFinished,
    ReachChanged,
    StallNoticed,
    SuspicionConfirmed,
    SuspicionEnded,
)
from gossip.types import Address, Incarnation, LamportTime, MemberName, Peer


class MemberStatus(StrEnum):
    """Serf's view of a member (gossip protocol, 10.4), as `serf members` prints it."""

    NONE = "none"
    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Member:
    """One member as Serf shows it. A suspect member is still `ALIVE` here."""

    name: MemberName
    address: Address
    tags: dict[str, str]
    status: MemberStatus
    incarnation: Incarnation
    vsn: bytes
    """[pmin, pmax, pcur, dmin, dmax, dcur] (gossip protocol, 7)."""


@dataclass(frozen=True, slots=True)
class MemberJoined:
    member: Member


@dataclass(frozen=True, slots=True)
class MemberUpdated:
    """A member's tags or address changed. `member` has the new ones."""

    member: Member


@dataclass(frozen=True, slots=True)
class MemberFailed:
    member: Member
    is_copied: bool = field(default=False, compare=False)
    """True for an earlier failure from `Gossip.apply_reports`. No `MemberJoined` precedes it."""


@dataclass(frozen=True, slots=True)
class MemberLeft:
    member: Member
    is_graceful: bool = field(default=True, compare=False)
    """False if the member was declared dead and forced to leave, in either order."""


@dataclass(frozen=True, slots=True)
class MemberReaped:
    """A member was removed from the member list, so its name is free again."""

    member: Member


@dataclass(frozen=True, slots=True)
class PeerFound:
    """A reconnect to a failed peer succeeded, `lost_s` seconds after the peer was lost."""

    peer: Peer
    lost_s: float


@dataclass(frozen=True, slots=True)
class PeerReplaced:
    """A reconnect found a host with a new identity, in another pool, in place of a failed peer."""

    member: Member
    known: tuple[MemberName, ...]
    """The live members of that pool that also belong to the local pool."""


@dataclass(frozen=True, slots=True)
class UserPayloadReceived:
    """A direct message from `Gossip.send_payload`. Its first byte is 0x80 or above."""

    payload: bytes
    source: Address
    reply: Callable[[bytes], None] | None = None
    """Sends a payload back by TCP. Call it only while handling this event, at most 1,024 times.

    It is set if the message was sent with `by_stream`, or is a reply to such a message.
    """


@dataclass(frozen=True, slots=True)
class UserEventReceived:
    """A user event from any member, including this one. Each event is delivered once."""

    name: str
    payload: bytes
    ltime: LamportTime


class QueryId(NamedTuple):
    """Identifies a query in the pool by its Lamport time and a random 32-bit number."""

    ltime: LamportTime
    id: int


@dataclass(frozen=True, slots=True)
class IncomingQuery:
    """A query received from any member, including this one."""

    id: QueryId
    name: str
    payload: bytes
    source_node: MemberName
    asker: Address
    deadline_at: float
    """Monotonic time after which responses are no longer accepted."""
    relay_factor: int


@dataclass(frozen=True, slots=True)
class QueryReceived:
    """A query arrived. The application may respond to it once."""

    query: IncomingQuery


class QueryAcked(Struct, frozen=True):
    """A member acknowledged an outgoing query."""

    query: QueryId
    member: MemberName


class QueryAnswered(Struct, frozen=True):
    """A member responded to an outgoing query."""

    query: QueryId
    member: MemberName
    payload: bytes


class QueryFinished(Struct, frozen=True):
    """An outgoing query has finished and accepts no more responses."""

    query: QueryId


class KeyOperation(StrEnum):
    """A keyring operation. Each value is the name of its internal Serf query."""

    INSTALL = "_serf_install-key"
    USE = "_serf_use-key"
    REMOVE = "_serf_remove-key"
    LIST = "_serf_list-keys"


class KeyQueryReceived(Struct, frozen=True):
    """A keyring operation that the driver must perform and persist before it responds."""

    query: IncomingQuery
    operation: KeyOperation
    key: bytes


@dataclass(frozen=True, slots=True)
class NameVoteFinished:
    """The result of the pool's vote after another member claimed the local member's name."""

    is_ours: bool
    """Whether the local member keeps the name. If False, the application should close it."""
    matching: int
    answers: int


@dataclass(frozen=True, slots=True)
class LeaveFinished:
    """The leave was broadcast or timed out, so the driver may now close."""


MemberEvent = MemberJoined | MemberUpdated | MemberFailed | MemberLeft | MemberReaped
Event = (
    MemberEvent
    | PeerFound
    | PeerReplaced
    | PingedWhileAlone
    | UserPayloadReceived
    | UserEventReceived
    | QueryReceived
    | QueryAcked
    | QueryAnswered
    | QueryFinished
    | KeyQueryReceived
    | NameVoteFinished
    | NameConflict
    | ReachChanged
    | StallNoticed
    | SuspicionConfirmed
    | SuspicionEnded
    | PushPullFinished
    | MessageDropped
    | LeaveFinished
)
Effect = IoRequest | Event
