"""Voting rules that random fault simulations rarely exercise."""

from svcmesh.raft.effects import ReadFailed, Role, Save
from svcmesh.raft.messages import Heartbeat, VoteReply, VoteRequest
from svcmesh.raft.types import HardState, LogIndex, Term
from tests.svcmesh.raft.scripted import CONFIG, B, C, ScriptedServer

REQUEST = VoteRequest(Term(2), LogIndex(0), Term(0), is_pre=False)
GRANTED = VoteReply(Term(2), is_granted=True, is_pre=False)


def test_vote_is_sent_only_after_it_is_on_disk() -> None:
    server = ScriptedServer()
    server.now += CONFIG.election_timeout_s
    server.receive(B, REQUEST)
    server.receive(B, REQUEST)  # A duplicate request must wait for the disk too.
    *earlier, vote = server.emitted(Save)
    assert vote.hard_state == HardState(Term(2), B)
    for save in earlier:
        server.effects += server.raft.handle_saved(save.token, now=server.now)
    assert server.sent(VoteReply, B) == []
    server.finish_saves()
    assert server.sent(VoteReply, B) == [GRANTED, GRANTED]


def test_vote_is_not_granted_during_a_lease_after_a_late_reply_raised_the_term() -> None:
    server = ScriptedServer()
    server.now += CONFIG.election_timeout_s
    server.receive(C, Heartbeat(Term(1), LogIndex(0), 1))
    server.receive(B, VoteReply(Term(2), is_granted=False, is_pre=True))
    server.receive(B, REQUEST)
    assert server.raft.hard_state == HardState(Term(2))
    server.now += 1.01 * CONFIG.election_timeout_s
    server.receive(B, REQUEST)
    assert server.raft.hard_state == HardState(Term(2), B)


def test_restarted_server_grants_no_vote_for_an_election_timeout() -> None:
    """The leader's lease may rely on a heartbeat that was acknowledged before the restart."""
    server = ScriptedServer()
    server.now += 0.99 * CONFIG.election_timeout_s
    server.receive(B, REQUEST)
    assert server.raft.hard_state == HardState(Term(1))
    server.now += 0.02 * CONFIG.election_timeout_s
    server.receive(B, REQUEST)
    assert server.raft.hard_state == HardState(Term(2), B)


def test_follower_forgets_a_silent_leader_when_it_starts_a_pre_vote() -> None:
    server = ScriptedServer()
    server.receive(B, Heartbeat(Term(1), LogIndex(0), 1))
    read = server.record(server.raft.read(now=server.now))
    server.wait(2 * CONFIG.election_timeout_s)
    assert (server.raft.role, server.raft.leader, server.raft.term) == (Role.PRE_CANDIDATE, None, 1)
    assert server.emitted(ReadFailed) == [ReadFailed(read)]
