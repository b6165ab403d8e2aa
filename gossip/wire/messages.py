"""The message types of the gossip protocol (sections 5, 6 and 10). Codecs are in `codec.py`.

Addresses and metadata remain raw bytes, because two encodings of one address count as different
addresses (section 8.4) and metadata is forwarded unchanged.

The most frequent messages are named tuples, which are created and compared three times as fast as
frozen dataclasses. Hot paths unpack them, which costs no more than looking up one field.
"""

from typing import Final, NamedTuple

from msgspec import Struct

from gossip.types import Incarnation, LamportTime, MemberName, SeqNo

NO_NAME = MemberName("")

make: Final = tuple.__new__
"""Creates a named tuple twice as fast as its constructor: `make(Ack, (seq_no, payload))`."""


class Ping(NamedTuple):
    seq_no: SeqNo
    node: MemberName
    """The intended recipient; empty matches any member."""
    source_addr: bytes = b""
    source_port: int = 0
    source_node: MemberName = NO_NAME


class IndirectPing(Struct, frozen=True):
    seq_no: SeqNo
    target: bytes
    port: int
    node: MemberName
    nack: bool
    source_addr: bytes = b""
    source_port: int = 0
    source_node: MemberName = NO_NAME


class Ack(NamedTuple):
    seq_no: SeqNo
    payload: bytes | None = None
    """A coordinate (section 11.2), or None in relayed acks and over TCP."""


class Nack(Struct, frozen=True):
    seq_no: SeqNo


class ErrorReply(Struct, frozen=True):
    error: str


class Suspect(Struct, frozen=True):
    incarnation: Incarnation
    node: MemberName
    from_node: MemberName
    refused: bool = False
    """Whether the suspect refused a connection from `from_node`.

    This is an extension that memberlist ignores and strips.
    """


class Dead(Struct, frozen=True):
    incarnation: Incarnation
    node: MemberName
    from_node: MemberName
    """The accuser; equal to `node` when the member left on purpose."""
    refused: bool = False
    """Whether the cause was crash evidence rather than a timeout. An extension, as in `Suspect`."""


class Alive(Struct, frozen=True):
    incarnation: Incarnation
    node: MemberName
    addr: bytes
    port: int
    meta: bytes
    vsn: bytes
    """[pmin, pmax, pcur, dmin, dmax, dcur], section 7."""


class UserMessage(Struct, frozen=True):
    payload: bytes


class UserRequest(Struct, frozen=True):
    """A TCP user message whose sender waits for a reply on the same connection (6.3)."""

    payload: bytes


class PushPullNode(NamedTuple):
    name: MemberName
    addr: bytes
    port: int
    meta: bytes
    incarnation: Incarnation
    state: int
    """A `MemberState` value. The decoder rejects other numbers."""
    vsn: bytes


class PushPull(Struct, frozen=True):
    join: bool
    nodes: tuple[PushPullNode, ...]
    user_state: bytes = b""


PacketMessage = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | UserMessage
"""The messages that a datagram can contain after its outer layers are removed."""

StreamMessage = Ping | Ack | PushPull | UserMessage | UserRequest | ErrorReply
"""The messages that can be sent over TCP."""

Message = PacketMessage | StreamMessage


# Serf's messages (section 10.1): inside user messages, push/pull user state and query payloads.


class LeaveIntent(Struct, frozen=True):
    ltime: LamportTime
    node: MemberName
    prune: bool = False


class JoinIntent(Struct, frozen=True):
    ltime: LamportTime
    node: MemberName


class UserEventEntry(Struct, frozen=True):
    name: str
    payload: bytes


class UserEventSlot(Struct, frozen=True):
    ltime: LamportTime
    events: tuple[UserEventEntry, ...]


class SerfState(Struct, frozen=True):
    """Serf's part of a push/pull (section 10.8). Unused event slots are left out."""

    ltime: LamportTime
    status_ltimes: dict[MemberName, LamportTime]
    left_members: tuple[MemberName, ...]
    event_ltime: LamportTime
    events: tuple[UserEventSlot, ...]
    query_ltime: LamportTime


class UserEvent(Struct, frozen=True):
    ltime: LamportTime
    name: str
    payload: bytes
    coalesce: bool


class Query(Struct, frozen=True):
    ltime: LamportTime
    id: int
    addr: bytes
    port: int
    source_node: MemberName
    filters: tuple[bytes, ...]
    flags: int
    relay_factor: int
    timeout_ns: int
    name: str
    payload: bytes


class QueryResponse(Struct, frozen=True):
    ltime: LamportTime
    id: int
    from_node: MemberName
    flags: int
    payload: bytes


class ConflictResponse(Struct, frozen=True):
    name: MemberName
    addr: bytes
    port: int
    tags: dict[str, str]
    status: int
    vsn: bytes
    """The six version fields in `Vsn` order."""


class KeyRequest(Struct, frozen=True):
    key: bytes


class KeyResponse(Struct, frozen=True):
    result: bool
    message: str = ""
    keys: tuple[str, ...] = ()
    primary_key: str = ""


class Relay(Struct, frozen=True):
    dest_addr: bytes
    dest_port: int
    dest_name: MemberName
    inner: bytes
    """The Serf message to forward unchanged, including its type byte."""


# Values that Serf encodes as opaque bytes inside the messages above.


class NodeFilter(Struct, frozen=True):
    """Restricts a query to the named members (section 10.11)."""

    names: tuple[MemberName, ...]


class TagFilter(Struct, frozen=True):
    """Restricts a query to members whose tag matches an unanchored regex (section 10.11)."""

    tag: str
    expression: str
    """In RE2 syntax. It is untrusted, so evaluate it only with resource limits."""


QueryFilter = NodeFilter | TagFilter


class Coordinate(NamedTuple):
    """A Vivaldi network coordinate (section 11). `error` is relative; the rest is in seconds."""

    vec: tuple[float, ...]
    error: float
    adjustment: float
    height: float


SerfMessage = (
    LeaveIntent
    | JoinIntent
    | SerfState
    | UserEvent
    | Query
    | QueryResponse
    | ConflictResponse
    | KeyRequest
    | KeyResponse
    | Relay
)
