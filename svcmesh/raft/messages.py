"""Raft messages between servers (Raft thesis, figure 3.1 and chapters 3, 4, 6, 9).

The sender is identified by the connection, not by the message. On the wire (`codec.py`), a message
is a list of its tag and fields. Later versions may append fields.
"""

from msgspec import Struct

from svcmesh.raft.types import LogEntry, LogIndex, Number, ReadId, Term

NO_INDEX = LogIndex(0)
NO_TERM = Term(0)
NO_ROUND = 0
"""Marks a heartbeat that only announces a commit, and needs no reply. Rounds start at 1."""


class VoteRequest(Struct, frozen=True, array_like=True, tag=0):
    """Raft's RequestVote, or a pre-vote request if `is_pre` is set (thesis, 9.6)."""

    term: Term
    """The term of the election. In a pre-vote, the sender has not entered it yet."""
    last_index: LogIndex
    last_term: Term
    is_pre: bool
    is_transfer: bool = False
    """True during a leadership transfer, when voters respond despite recent leader contact."""


class VoteReply(Struct, frozen=True, array_like=True, tag=1):
    term: Term
    """The request's term if the vote is granted, otherwise the voter's current term."""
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
    """On success, the last index that the follower has persisted and that matches the leader's log.

    On rejection, the rejected `prev_index`, or 0 if the request's term was stale.
    """
    hint_index: LogIndex = NO_INDEX
    """On rejection, the `prev_index` that the leader should try next."""
    hint_term: Term = NO_TERM
    """The sender's term at `hint_index`."""


class Heartbeat(Struct, frozen=True, array_like=True, tag=4):
    term: Term
    commit: LogIndex
    """The leader's commit index, capped at the receiver's match index."""
    round: Number
    """Increases with each heartbeat round in a term. The reply echoes it."""


class HeartbeatReply(Struct, frozen=True, array_like=True, tag=5):
    term: Term
    round: Number


class TimeoutNow(Struct, frozen=True, array_like=True, tag=6):
    """Tells the target of a leadership transfer to start an election now (thesis, 3.10)."""

    term: Term


class ReadRequest(Struct, frozen=True, array_like=True, tag=7):
    """A follower's request for the index to apply before a linearizable read (thesis, 6.4)."""

    term: Term
    id: ReadId
    """Unique per sender, even across restarts, because replies may be delayed."""
    by_lease: bool
    """If True, the leader may rely on its lease. Otherwise a quorum must confirm its leadership."""


class ReadReply(Struct, frozen=True, array_like=True, tag=8):
    term: Term
    id: ReadId
    index: LogIndex
    """The read index, or 0 if the sender is not the leader of the request's term."""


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
"""Messages whose wire form is the same as their in-memory form."""

Message = AppendRequest | PlainMessage
