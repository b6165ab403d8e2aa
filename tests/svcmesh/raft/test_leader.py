"""A leader's lease, read index and heartbeats, in states that simulations rarely reach."""

from svcmesh.raft.effects import ReadReady, SendSnapshot
from svcmesh.raft.messages import AppendReply, Heartbeat, TimeoutNow
from svcmesh.raft.types import LogIndex
from tests.svcmesh.raft.scripted import CONFIG, B, C, ScriptedServer, entries


def test_leader_has_no_lease_for_the_rest_of_its_term_after_sending_timeout_now() -> None:
    """`TimeoutNow` may arrive at any later time, and starts an election that ignores leases."""
    server = ScriptedServer()
    server.win_election()
    server.acknowledge_log(B)
    server.acknowledge_heartbeat(B)
    raft = server.raft
    assert raft.has_lease(raft.log.commit, now=server.now)
    server.record(raft.transfer(B, now=server.now))
    assert server.sent(TimeoutNow, B)
    # Continue beyond the timeout of the transfer.
    ends_at = server.now + 2 * CONFIG.election_timeout_s
    while server.now < ends_at:
        assert not raft.has_lease(raft.log.commit, now=server.now)
        server.wait(CONFIG.heartbeat_s)
        server.acknowledge_heartbeat(C)
    read = server.record(raft.read(now=server.now, by_lease=True))
    assert server.emitted(ReadReady) == []
    server.acknowledge_heartbeat(C)
    assert server.emitted(ReadReady) == [ReadReady(read, raft.log.commit)]


def test_heartbeat_commits_no_further_than_the_match_index_of_its_receiver() -> None:
    """Beyond its match index, a follower may have conflicting entries from an earlier term."""
    server = ScriptedServer(entries(1, 1))
    server.win_election()
    server.acknowledge_log(B)
    server.receive(C, AppendReply(server.raft.term, True, LogIndex(1)))
    server.wait(CONFIG.heartbeat_s)
    assert [server.sent(Heartbeat, follower)[-1].commit for follower in (B, C)] == [3, 1]


def test_read_started_before_the_first_commit_waits_for_the_first_entry_of_the_term() -> None:
    """A new leader does not know yet which entries the previous leader has committed."""
    server = ScriptedServer(entries(1, 1))
    server.win_election()
    read = server.record(server.raft.read(now=server.now))
    server.acknowledge_heartbeat(B)
    assert server.emitted(ReadReady) == []
    server.acknowledge_log(B)
    assert server.emitted(ReadReady) == [ReadReady(read, LogIndex(3))]


def test_failed_snapshot_is_resent_only_after_the_follower_answers_a_heartbeat() -> None:
    server = ScriptedServer(entries(1, 1))
    server.win_election()
    server.acknowledge_log(B)
    raft = server.raft
    raft.compact(raft.log.commit, trailing=0)
    server.acknowledge_heartbeat(C)
    assert len(server.emitted(SendSnapshot)) == 1
    server.effects += raft.handle_snapshot_sent(C, raft.log.commit, is_ok=False, now=server.now)
    server.record(raft.propose([b"write"], now=server.now))
    assert len(server.emitted(SendSnapshot)) == 1
    server.acknowledge_heartbeat(C)
    assert len(server.emitted(SendSnapshot)) == 2
