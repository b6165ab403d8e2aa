"""A follower's handling of appends (thesis, 3.5) and a candidate's vote counting (3.4)."""

import pytest

from svcmesh.raft.candidate import CandidateState
from svcmesh.raft.follower import Accepted, FollowerState, PendingReads, Rejected
from svcmesh.raft.log import RaftLog
from svcmesh.raft.messages import AppendReply, AppendRequest, ReadRequest, VoteReply
from svcmesh.raft.types import (
    EntryKind,
    LogEntry,
    LogIndex,
    Membership,
    ReadId,
    ServerId,
    SnapshotMeta,
    Term,
)

TERM = Term(5)
IDS = [ServerId(f"s{n}") for n in range(5)]
MEMBERS = Membership(tuple(IDS[:3]), (IDS[3],))


def entries(first: int, *terms: int) -> tuple[LogEntry, ...]:
    return tuple(
        LogEntry(LogIndex(index), Term(term), EntryKind.COMMAND, b"")
        for index, term in enumerate(terms, start=first)
    )


def log_of(*terms: int, commit: int = 0) -> RaftLog:
    log = RaftLog(SnapshotMeta(LogIndex(0), Term(0), MEMBERS), entries(1, *terms))
    log.commit = LogIndex(commit)
    return log


def check(log: RaftLog, prev_index: int, prev_term: int, *terms: int) -> Accepted | Rejected:
    new = entries(prev_index + 1, *terms)
    append = AppendRequest(TERM, LogIndex(prev_index), Term(prev_term), new, LogIndex(0))
    return FollowerState(TERM, log).check_append(append)


def reply(*, is_ok: bool, index: int, hint_index: int = 0, hint_term: int = 0) -> AppendReply:
    return AppendReply(TERM, is_ok, LogIndex(index), LogIndex(hint_index), Term(hint_term))


def test_entries_after_the_last_index_are_accepted() -> None:
    assert check(log_of(1, 2), 2, 2, 5, 5) == Accepted(
        entries(3, 5, 5), LogIndex(4), reply(is_ok=True, index=4)
    )


def test_existing_entries_are_skipped_and_conflicts_replaced() -> None:
    assert check(log_of(1, 2, 5), 1, 1, 2, 5) == Accepted(
        (), LogIndex(3), reply(is_ok=True, index=3)
    )
    assert check(log_of(1, 2, 3, 3), 1, 1, 2, 5) == Accepted(
        entries(3, 5), LogIndex(3), reply(is_ok=True, index=3)
    )


def test_gap_or_term_mismatch_is_rejected_with_a_hint() -> None:
    assert check(log_of(1, 2), 7, 5, 5) == Rejected(
        reply(is_ok=False, index=7, hint_index=2, hint_term=2)
    )
    # The hint skips the entire term that the leader does not have.
    assert check(log_of(1, 4, 4, 4), 4, 3, 5) == Rejected(
        reply(is_ok=False, index=4, hint_index=1, hint_term=1)
    )


def test_append_before_commit_index_is_acknowledged_without_changes() -> None:
    assert check(log_of(1, 2, 5, commit=3), 1, 1, 2) == Accepted(
        (), None, reply(is_ok=True, index=3)
    )


@pytest.mark.parametrize("prev_index", range(5))
@pytest.mark.parametrize("prev_term", [1, 2, 3])
def test_committed_entries_are_never_replaced(prev_index: int, prev_term: int) -> None:
    result = check(log_of(1, 2, 3, 3, commit=3), prev_index, prev_term, 5, 5, 5)
    if isinstance(result, Accepted):
        assert all(entry.index > 3 for entry in result.new_entries)


def test_follower_commits_only_matched_entries_committed_by_leader() -> None:
    follower = FollowerState(TERM, log_of(1, 2, 3))
    # The local entries may be from a different leader.
    assert follower.committable(LogIndex(3)) == 0
    follower.record_match(LogIndex(2))
    assert follower.committable(LogIndex(1)) == 2
    follower.record_match(LogIndex(1))
    assert follower.committable(LogIndex(9)) == 2


def test_only_distinct_voters_count_toward_quorum() -> None:
    candidacy = CandidateState(TERM, is_pre=False, is_transfer=False)
    for voter in (IDS[0], IDS[0], IDS[3], IDS[4]):
        candidacy.add(voter)
    assert not candidacy.is_won(MEMBERS)
    candidacy.add(IDS[1])
    assert candidacy.is_won(MEMBERS)


@pytest.mark.parametrize("is_pre", [False, True])
def test_vote_counts_only_for_the_matching_election(is_pre: bool) -> None:
    candidacy = CandidateState(TERM, is_pre=is_pre, is_transfer=False)
    assert candidacy.is_granted_by(VoteReply(TERM, True, is_pre))
    assert not candidacy.is_granted_by(VoteReply(TERM, False, is_pre))
    assert not candidacy.is_granted_by(VoteReply(TERM, True, not is_pre))
    assert not candidacy.is_granted_by(VoteReply(Term(4), True, is_pre))


def test_vote_request_includes_last_log_index_and_term() -> None:
    request = CandidateState(TERM, is_pre=True, is_transfer=False).request(log_of(1, 4))
    assert (request.term, request.last_index, request.last_term, request.is_pre) == (5, 2, 4, True)


def test_pending_reads_are_resent_until_answered() -> None:
    pending = PendingReads(now=0.0)
    first, second = (ReadRequest(TERM, ReadId(n), by_lease=True) for n in (1, 2))
    pending.add(first, now=1.0)
    pending.add(second, now=2.0)
    assert pending.due_for_resend(now=2.9, every_s=1.0) == []
    assert pending.due_for_resend(now=3.0, every_s=1.0) == [first, second]
    assert pending.due_for_resend(now=3.5, every_s=1.0) == []
    assert pending.remove(first.id)
    assert not pending.remove(first.id)
    assert pending.due_for_resend(now=4.0, every_s=1.0) == [second]
    assert pending.remove_all() == [second.id]
    assert pending.due_for_resend(now=9.0, every_s=1.0) == []
