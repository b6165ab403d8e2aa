"""Follower state for one Raft term: log consistency checks and the commit index.

`machine.py` verifies that a message comes from the current leader before passing it here, and
carries out the resulting decision.
"""

from collections.abc import Sequence

from msgspec import Struct

from svcmesh.raft.log import RaftLog
from svcmesh.raft.messages import AppendReply, AppendRequest, ReadRequest
from svcmesh.raft.types import LogEntry, LogIndex, ReadId, Term


class Rejected(Struct, frozen=True):
    """Result of an append request that failed the log consistency check.

    The reply can be sent immediately.
    """

    reply: AppendReply


class Accepted(Struct, frozen=True):
    """Result of an accepted append request: entries to append, and the reply to send once saved."""

    new_entries: Sequence[LogEntry]
    matched: LogIndex | None
    """Index up to which the log matches the leader's after appending. None for a stale request."""
    reply: AppendReply


class FollowerState:
    """A follower's match index and view of the leader's commit index in one term."""

    def __init__(self, term: Term, log: RaftLog) -> None:
        self._term, self._log = term, log
        self._matched = self._leader_commit = LogIndex(0)
        """The last index known to match the leader's log, and the leader's commit index."""

    def check_append(self, append: AppendRequest) -> Accepted | Rejected:
        """Decide whether to accept an append request. Committed entries are never replaced."""
        log = self._log
        if append.prev_index < log.commit:
            # The request is stale or predates a snapshot. Committed entries are the same on all
            # servers.
            return Accepted((), None, AppendReply(self._term, True, log.commit))
        if log.term(append.prev_index) != append.prev_term:
            hint_index, hint_term = log.hint(append.prev_index, append.prev_term)
            return Rejected(
                AppendReply(self._term, False, append.prev_index, hint_index, hint_term)
            )
        new_entries = append.entries[log.conflict(append.entries) :]
        last_index = LogIndex(append.prev_index + len(append.entries))
        return Accepted(new_entries, last_index, AppendReply(self._term, True, last_index))

    def record_match(self, index: LogIndex) -> None:
        """Record that the local log matches the leader's up to `index`."""
        self._matched = max(self._matched, index)

    def committable(self, leader_commit: LogIndex) -> LogIndex:
        """Record the leader's commit index and return the index that is safe to commit locally."""
        self._leader_commit = max(self._leader_commit, leader_commit)
        return min(self._leader_commit, self._matched)


class PendingReads:
    """Read index requests that a follower has sent to the leader and that await a reply."""

    def __init__(self, *, now: float) -> None:
        self._open: dict[ReadId, ReadRequest] = {}
        self._sent_at = now
        """When a request was last sent or resent."""

    def add(self, request: ReadRequest, *, now: float) -> None:
        """Record a read request that is being sent to the leader."""
        self._open[request.id], self._sent_at = request, now

    def remove(self, id_: ReadId) -> bool:
        """Remove a pending read. Return False if it was not pending."""
        return self._open.pop(id_, None) is not None

    def remove_all(self) -> list[ReadId]:
        """Remove all pending reads and return their IDs."""
        pending, self._open = self._open, {}
        return list(pending)

    def due_for_resend(self, *, now: float, every_s: float) -> list[ReadRequest]:
        """Return the requests to resend, at most once per `every_s`, in case any were lost."""
        if not self._open or now < self._sent_at + every_s:
            return []
        self._sent_at = now
        return list(self._open.values())
