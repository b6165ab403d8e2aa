"""How followers learn of a commit before the next heartbeat round."""

import pytest

from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import Committed, Send
from svcmesh.raft.leader import ANNOUNCE_INTERVAL_S, ROUNDS_MAX
from svcmesh.raft.messages import NO_ROUND, Heartbeat, HeartbeatReply
from tests.svcmesh.raft.scripted import CONFIG, B, C, ScriptedServer, entries, established_leader


def quiet_leader(**options):
    """Return a leader whose followers have known for a while that entry 1 is committed."""
    server = established_leader(**options)
    server.acknowledge_log(C)
    server.wait(CONFIG.heartbeat_s)
    server.effects.clear()
    return server


def write(server, *acknowledging):
    server.record(server.raft.propose([b""], now=server.now))
    server.finish_saves()
    for follower in acknowledging:
        server.acknowledge_log(follower)


def announced(server, follower):
    return [one.commit for one in server.sent(Heartbeat, follower) if one.round == NO_ROUND]


def test_isolated_commit_is_announced_to_each_follower_once_it_has_the_entry():
    server = quiet_leader()
    write(server, B)
    assert (announced(server, B), announced(server, C)) == ([2], [])
    server.acknowledge_log(C)
    assert (announced(server, B), announced(server, C)) == ([2], [2])


def test_constant_writes_announce_only_the_first_and_the_last_commit():
    server = quiet_leader()
    for _ in range(250):
        server.wait(0.001)
        write(server, B, C)
    assert server.raft.next_deadline_at == server.now + ANNOUNCE_INTERVAL_S
    server.wait(ANNOUNCE_INTERVAL_S)
    assert announced(server, B) == [2, 251]
    assert [one.round for one in server.sent(Heartbeat, B) if one.round] == [3, 4]


def test_commit_is_announced_while_a_later_entry_is_uncommitted():
    server = quiet_leader()
    server.record(server.raft.propose([b""], now=server.now))
    server.acknowledge_log(B)
    write(server)
    assert (announced(server, B), server.raft.log.last_index) == ([2], 3)


def test_idle_leader_wakes_only_for_heartbeats_even_if_a_follower_is_down():
    server = quiet_leader()
    heartbeat_at = server.now + CONFIG.heartbeat_s
    write(server, B)
    write(server, B)
    server.wait(ANNOUNCE_INTERVAL_S)
    assert announced(server, B) == [2, 3]
    assert server.raft.next_deadline_at == heartbeat_at


def test_slow_heartbeat_reply_renews_the_lease_after_many_announcements():
    server = quiet_leader(config=RaftConfig(election_timeout_s=8, lease_s=5.5))
    sent_at = server.now
    for _ in range(ROUNDS_MAX + 1):
        write(server, B)
        server.wait(2 * ANNOUNCE_INTERVAL_S)
    server.receive(B, HeartbeatReply(server.raft.term, 2))
    assert server.raft.has_lease(server.raft.log.commit, now=sent_at + 5.49)


def test_reply_of_an_older_server_to_an_announcement_allows_no_further_append():
    server = quiet_leader(config=RaftConfig(inflight_max=1))
    write(server)
    write(server)
    server.effects.clear()
    server.receive(B, HeartbeatReply(server.raft.term, NO_ROUND))
    assert server.effects == []


@pytest.mark.parametrize(("round_", "replies"), [(NO_ROUND, 0), (1, 1)])
def test_follower_commits_and_replies_only_to_a_round(round_, replies):
    server = ScriptedServer(entries(1, 1))
    server.receive(B, Heartbeat(1, 2, round_))
    assert server.emitted(Committed) == [Committed(2)]
    assert len(server.emitted(Send)) == replies
