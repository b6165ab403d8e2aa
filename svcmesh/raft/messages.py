"""What servers say to each other (Raft thesis, figure 3.1 and chapters 3, 4, 6, 9).

Who sent a message is known from the connection it came by, and not part of it. On its way
(`codec.py`) it is a list: the tag, then the fields. Later releases may append some.
"""

from msgspec import Struct

from svcmesh.raft.types import LogEntry, LogIndex, Number, ReadId, Term

NO_INDEX = LogIndex(0)
NO_TERM = Term(0)


class VoteRequest(Struct, frozen=True, array_like=True, tag=0):
    """Asks for a vote, or with `is_pre` whether it would be given (thesis, 9.6)."""

    term: Term
    """The term to be elected for; with `is_pre` the sender has not entered it."""
    last_index: LogIndex
    last_term: Term
    is_pre: bool
    is_transfer: bool = False
    """The leader has asked for this election, so hearing it is no reason to refuse."""


class VoteReply(Struct, frozen=True, array_like=True, tag=1):
    term: Term
    """Of the request when granted, else the sender's own."""
    is_granted: bool
    is_pre: bool


class AppendRequest(Struct, frozen=True, array_like=True, tag=2):
    term: Term
    prev_index: LogIndex
    prev_term: Term
    entries: tuple[LogEntry, ...]
    commit: LogIndex


class AppendReply(Struct, frozen=True, array_like=True, tag=3):
    term: Term
    is_ok: bool
    index: LogIndex
    """When ok: the sender's log is the leader's up to here, on disk. Else the refused
    `prev_index`; 0 when the request was of an old term."""
    hint_index: LogIndex = NO_INDEX
    """When refused: the place to try next."""
    hint_term: Term = NO_TERM
    """The sender's term at `hint_index`."""


class Heartbeat(Struct, frozen=True, array_like=True, tag=4):
    term: Term
    commit: LogIndex
    """At most what the receiver is known to have."""
    round: Number
    """Rises with every round of heartbeats of one leader; the reply has it too."""


class HeartbeatReply(Struct, frozen=True, array_like=True, tag=5):
    term: Term
    round: Number


class TimeoutNow(Struct, frozen=True, array_like=True, tag=6):
    """The leader asks the receiver to take over at once (thesis, 3.10)."""

    term: Term


class ReadRequest(Struct, frozen=True, array_like=True, tag=7):
    """A follower asks how far it must have applied the log to read what is fresh (thesis, 6.4)."""

    term: Term
    id: ReadId
    """The sender's, never used before, not by an earlier run either: answers may be late."""
    by_lease: bool
    """The leader's lease will do; else a majority has to confirm that it leads still."""


class ReadReply(Struct, frozen=True, array_like=True, tag=8):
    term: Term
    id: ReadId
    index: LogIndex
    """Committed when the request was taken; 0: refused, the sender does not lead."""


PlainMessage = (
    VoteRequest
    | VoteReply
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | TimeoutNow
    | ReadRequest
    | ReadReply
)
"""Those that travel as they are."""

Message = AppendRequest | PlainMessage
