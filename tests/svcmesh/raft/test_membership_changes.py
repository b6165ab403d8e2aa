"""The safety rules of single-server membership changes (thesis, 4.1)."""

import pytest

from svcmesh.raft.effects import MembersChanged, Role
from svcmesh.raft.machine import Busy
from svcmesh.raft.messages import AppendRequest, VoteReply
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Membership, Term
from tests.svcmesh.raft.scripted import CONFIG, MEMBERS, A, B, C, D, E, ScriptedServer, entries

WITH_D = Membership.of({A, B, C, D})


def change(server: ScriptedServer, members: Membership) -> object:
    return server.record(server.raft.change_members(members, now=server.now))


def test_membership_cannot_change_before_the_first_commit_of_the_term() -> None:
    """Otherwise, changes by leaders of different terms can have quorums that do not overlap."""
    server = ScriptedServer()
    server.win_election()
    assert isinstance(change(server, WITH_D), Busy)
    assert server.raft.members == MEMBERS
    server.acknowledge_log(B)
    assert change(server, WITH_D) == 2


def test_membership_cannot_change_while_the_previous_change_is_uncommitted() -> None:
    server = ScriptedServer()
    server.win_election()
    server.acknowledge_log(B)
    change(server, WITH_D)
    with_e = Membership.of({A, B, C, D, E})
    server.finish_saves()
    server.acknowledge_log(B)
    assert isinstance(change(server, with_e), Busy)
    server.acknowledge_log(C)
    assert change(server, with_e) == 3


@pytest.mark.parametrize("voters", [{A, B, C, D, E}, {A}, {A, B, D}, set()])
def test_change_of_more_than_one_voter_is_rejected(voters) -> None:
    server = ScriptedServer()
    server.win_election()
    server.acknowledge_log(B)
    assert isinstance(change(server, Membership.of(voters)), Busy)
    assert server.raft.members == MEMBERS


def test_truncating_an_uncommitted_change_restores_the_previous_membership() -> None:
    added = LogEntry(LogIndex(2), Term(1), EntryKind.MEMBERS, WITH_D.encode())
    server = ScriptedServer([*entries(1), added])
    assert server.raft.members == WITH_D
    server.receive(
        B, AppendRequest(Term(2), LogIndex(1), Term(1), entries(2, first=2), LogIndex(0))
    )
    assert server.raft.members == MEMBERS
    assert server.emitted(MembersChanged) == [MembersChanged(MEMBERS)]


def test_leader_whose_removal_is_uncommitted_can_be_elected_to_finish_it() -> None:
    """The remaining servers may need its vote, which it denies to a shorter log (thesis, 4.2.2)."""
    server = ScriptedServer()
    server.win_election()
    server.acknowledge_log(B)
    change(server, Membership.of({B, C}))
    server.wait(2 * CONFIG.election_timeout_s)
    assert server.raft.role is Role.FOLLOWER
    server.wait(2 * CONFIG.election_timeout_s)
    term = Term(server.raft.term + 1)
    for is_pre in (True, False):
        server.finish_saves()
        server.receive(B, VoteReply(term, True, is_pre))
        assert server.raft.role is not Role.LEADER  # its own vote does not count
        server.receive(C, VoteReply(term, True, is_pre))
    assert server.raft.role is Role.LEADER
    for follower in (B, C):
        server.acknowledge_log(follower)
    server.wait(2 * CONFIG.election_timeout_s)
    assert server.raft.log.commit == server.raft.log.last_index
    assert server.raft.role is Role.FOLLOWER


def test_learner_whose_addition_is_uncommitted_starts_no_election() -> None:
    changes = Membership.of({B, C}), Membership.of({B, C}, {A})
    server = ScriptedServer(
        LogEntry(LogIndex(index), Term(1), EntryKind.MEMBERS, members.encode())
        for index, members in enumerate(changes, start=1)
    )
    server.wait(2 * CONFIG.election_timeout_s)
    assert server.raft.role is Role.FOLLOWER
