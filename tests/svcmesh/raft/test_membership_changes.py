"""The safety rules of single-server membership changes (thesis, 4.1)."""

import pytest

from svcmesh.raft.effects import MembersChanged
from svcmesh.raft.machine import Busy
from svcmesh.raft.messages import AppendRequest
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Membership, Term
from tests.svcmesh.raft.scripted import MEMBERS, A, B, C, D, E, ScriptedServer, entries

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
