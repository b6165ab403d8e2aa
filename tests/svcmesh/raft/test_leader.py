"""A leader's lease, read index and heartbeats, in states that simulations rarely reach."""

from math import nextafter

import pytest

from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import ReadFailed, ReadReady, Role, SendSnapshot
from svcmesh.raft.leader import ROUNDS_MAX
from svcmesh.raft.machine import Busy
from svcmesh.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    ReadReply,
    ReadRequest,
    TimeoutNow,
)
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Membership
from tests.svcmesh.raft.scripted import (
    CONFIG,
    A,
    B,
    C,
    D,
    ScriptedServer,
    entries,
    established_leader,
)

WITH_LEARNER = Membership.of({A, B, C}, {D})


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


def has_lease(server: ScriptedServer) -> bool:
    return server.raft.has_lease(server.raft.log.commit, now=server.now)


def propose(server: ScriptedServer) -> object:
    return server.record(server.raft.propose([b"write"], now=server.now))


def test_lease_serves_reads_without_messages_until_it_ends() -> None:
    server = established_leader()
    ends_at = server.now + CONFIG.lease_s
    server.now = nextafter(ends_at, 0)
    read = server.record(server.raft.read(now=server.now, by_lease=True))
    assert has_lease(server)
    assert not server.raft.has_lease(server.raft.log.commit - 1, now=server.now)
    assert server.effects == [ReadReady(read, 1)]
    server.now = ends_at
    server.record(server.raft.read(now=server.now, by_lease=True))
    assert (has_lease(server), len(server.emitted(ReadReady))) == (False, 1)


def test_read_is_confirmed_only_by_a_later_heartbeat_and_includes_every_commit() -> None:
    server = established_leader()
    index = propose(server)
    server.finish_saves()
    server.acknowledge_log(B)
    server.receive(C, ReadRequest(2, 7, by_lease=False))
    current = server.sent(Heartbeat, B)[-1].round
    read = server.record(server.raft.read(now=server.now))
    for reply in (
        HeartbeatReply(2, current - 1),
        HeartbeatReply(2, current + 2),
        HeartbeatReply(1, current),
    ):
        server.receive(B, reply)
    server.receive(D, HeartbeatReply(2, current))
    assert server.sent(ReadReply, C) == []
    server.receive(B, HeartbeatReply(2, current))
    assert (server.sent(ReadReply, C), server.emitted(ReadReady)) == ([ReadReply(2, 7, index)], [])
    server.acknowledge_heartbeat(B)
    assert server.emitted(ReadReady) == [ReadReady(read, index)]


def test_delayed_heartbeat_reply_does_not_revert_a_confirmation_or_lease() -> None:
    server = ScriptedServer()
    server.win_election()
    server.now += CONFIG.lease_s
    read = server.record(server.raft.read(now=server.now))
    server.acknowledge_heartbeat(B)
    server.receive(B, HeartbeatReply(2, 1))
    server.acknowledge_log(B)
    assert (has_lease(server), server.emitted(ReadReady)) == (True, [ReadReady(read, 1)])


def test_only_a_bounded_number_of_heartbeat_rounds_can_renew_the_lease() -> None:
    server = established_leader()
    server.now += CONFIG.lease_s
    for _ in range(ROUNDS_MAX + 1):
        server.record(server.raft.read(now=server.now))
    for heartbeat, renews in zip(server.sent(Heartbeat, B), (False, True), strict=False):
        server.receive(B, HeartbeatReply(2, heartbeat.round))
        assert has_lease(server) is renews


def test_leader_that_steps_down_fails_its_own_reads_and_has_no_lease() -> None:
    server = established_leader()
    server.receive(C, ReadRequest(2, 7, by_lease=False))
    read = server.record(server.raft.read(now=server.now))
    server.effects += server.raft.step_down(now=server.now)
    assert server.emitted(ReadFailed) == [ReadFailed(read)]
    assert (server.raft.role, has_lease(server)) == (Role.FOLLOWER, False)


@pytest.mark.parametrize(
    ("sender", "reply", "is_contact"),
    [
        (C, HeartbeatReply(2, 1), True),
        (C, AppendReply(2, False, 1), True),
        (C, AppendReply(1, True, 1), False),
        (D, HeartbeatReply(2, 1), False),
        ("stranger", AppendReply(2, True, 1), False),
    ],
)
def test_leader_steps_down_after_an_election_timeout_without_a_quorum(sender, reply, is_contact):
    config = RaftConfig(election_timeout_s=0.75)
    server = established_leader(members=WITH_LEARNER, config=config)
    server.wait(config.election_timeout_s)
    server.receive(sender, reply)
    assert server.raft.role is Role.LEADER
    server.wait(0.01)
    assert (server.raft.role is Role.LEADER) is is_contact


def test_heartbeats_are_sent_once_per_interval() -> None:
    server = established_leader()
    for count in range(3):
        due_at = server.now + CONFIG.heartbeat_s
        assert server.raft.next_deadline_at == due_at
        server.wait(CONFIG.heartbeat_s / 2)
        assert len(server.sent(Heartbeat, C)) == count
        server.now = due_at
        server.wait(0)
        assert len(server.sent(Heartbeat, C)) == count + 1


def test_leader_reports_the_progress_of_members_only() -> None:
    server = established_leader(entries(1))
    elected_at, raft = server.now, server.raft
    server.now += 0.1
    server.acknowledge_log(B)
    assert [raft.match_of(one) for one in (A, B, C, D)] == [2, 2, 0, None]
    assert [raft.last_contact_at(one) for one in (B, C, D)] == [server.now, elected_at, None]
    raft.step_down(now=server.now)
    assert (raft.match_of(A), raft.match_of(B), raft.last_contact_at(B)) == (2, None, None)


@pytest.mark.parametrize(
    ("sender", "reply"),
    [
        (B, AppendReply(2, True, 2)),
        (B, AppendReply(2, True, 4)),
        (B, AppendReply(1, True, 3)),
        (D, AppendReply(2, True, 3)),
    ],
    ids=["entry of an earlier term", "beyond the log", "stale term", "learner"],
)
def test_reply_that_proves_no_quorum_for_the_current_term_commits_nothing(sender, reply) -> None:
    server = ScriptedServer(entries(1, 1), members=WITH_LEARNER)
    server.win_election()
    server.receive(sender, reply)
    server.wait(CONFIG.heartbeat_s)
    assert server.raft.log.commit == server.sent(Heartbeat, sender)[-1].commit == 0


def test_appends_are_pipelined_up_to_the_limit_and_a_reply_allows_the_next() -> None:
    server = established_leader(config=RaftConfig(inflight_max=2, append_entries_max=2))
    server.record(server.raft.propose([b"write"] * 7, now=server.now))
    assert [append.prev_index for append in server.sent(AppendRequest, B)] == [1, 3]
    server.receive(B, AppendReply(2, True, 3))
    assert [append.prev_index for append in server.sent(AppendRequest, B)] == [1, 3, 5]


def test_heartbeat_reply_causes_one_probe_only_if_entries_are_unacknowledged() -> None:
    server = established_leader()
    server.receive(B, HeartbeatReply(2, 1))
    server.acknowledge_log(B)
    assert server.effects == []
    propose(server)
    server.effects.clear()
    server.receive(B, HeartbeatReply(2, 1))
    assert server.sent(AppendRequest, B) == [AppendRequest(2, 2, 2, (), 1)]


@pytest.mark.parametrize(
    ("hint", "prev_index"),
    [((2, 3), 2), ((4, 2), 3), ((4, 1), 1), ((9, 2), 3), ((4, 0), 0)],
)
def test_rejected_append_is_followed_by_one_at_the_last_entry_that_may_match(hint, prev_index):
    server = established_leader(entries(1, 2, 2, 3, 3), term=3)
    server.receive(C, AppendReply(4, False, 5, *hint))
    assert [append.prev_index for append in server.sent(AppendRequest, C)] == [prev_index]


@pytest.mark.parametrize(("follower_index", "needs_snapshot"), [(0, True), (1, True), (2, False)])
def test_follower_gets_a_snapshot_only_if_it_needs_compacted_entries(
    follower_index, needs_snapshot
):
    server = established_leader(entries(1, 1, 1, 1))
    server.raft.compact(4, trailing=2)
    server.receive(C, AppendReply(2, False, 4, follower_index, 1))
    server.receive(C, HeartbeatReply(2, 1))
    assert server.emitted(SendSnapshot) == [SendSnapshot(C, 2)] * needs_snapshot
    assert bool(server.sent(AppendRequest, C)) is not needs_snapshot


def test_replication_resumes_as_soon_as_a_snapshot_was_delivered() -> None:
    server = established_leader(entries(1, 1))
    server.raft.compact(3, trailing=0)
    server.receive(C, HeartbeatReply(2, 1))
    for receiver in (C, D):
        server.effects += server.raft.handle_snapshot_sent(receiver, 3, is_ok=True, now=server.now)
    assert server.sent(AppendRequest, C) == [AppendRequest(2, 3, 2, (), 3)]
    server.raft.step_down(now=server.now)
    assert server.raft.handle_snapshot_sent(C, 3, is_ok=True, now=server.now) == []


@pytest.mark.parametrize(
    ("id_index", "version", "follower_index", "needs_snapshot"),
    [(2, 1, 0, True), (1, 1, 0, False), (2, 0, 0, False), (2, 1, 1, False)],
)
def test_empty_follower_gets_a_snapshot_unless_entry_1_has_the_required_cluster_id(
    id_index, version, follower_index, needs_snapshot
):
    log = list(entries(1, 1, 1))
    log[id_index - 1] = LogEntry(
        id_index, 1, EntryKind.CLUSTER_META, ClusterMeta("id", version).encode()
    )
    server = established_leader(log)
    server.receive(C, AppendReply(2, False, 3, follower_index, 1))
    assert len(server.emitted(SendSnapshot)) == needs_snapshot


@pytest.mark.parametrize("target", [A, D, "stranger"])
def test_leadership_is_transferred_only_to_another_voter(target) -> None:
    server = established_leader(members=WITH_LEARNER)
    assert server.raft.transfer(target, now=server.now) == (False, [])
    assert propose(server) == 2


@pytest.mark.parametrize("last", ["target", "commit"])
def test_timeout_now_is_sent_once_when_the_target_has_the_whole_log_and_it_is_committed(last):
    server = established_leader()
    propose(server)
    assert server.record(server.raft.transfer(C, now=server.now)) is True
    if last == "target":
        server.finish_saves()
    server.acknowledge_log(B if last == "target" else C)
    assert server.sent(TimeoutNow, C) == []
    server.acknowledge_log(C) if last == "target" else server.finish_saves()
    assert server.sent(TimeoutNow, C) == [TimeoutNow(2)]
    server.acknowledge_log(C)
    assert server.sent(TimeoutNow, C) == [TimeoutNow(2)]
    server.record(server.raft.transfer(C, now=server.now))
    assert server.sent(TimeoutNow, C) == [TimeoutNow(2)] * 2


def test_proposals_are_rejected_until_a_transfer_has_taken_an_election_timeout() -> None:
    server = established_leader()
    server.record(server.raft.transfer(C, now=server.now))
    ends_at = server.now + CONFIG.election_timeout_s
    server.wait(0.9 * CONFIG.election_timeout_s)
    server.acknowledge_heartbeat(B)
    assert isinstance(propose(server), Busy)
    server.now = ends_at
    server.wait(0)
    assert propose(server) == 2


def test_membership_change_keeps_the_progress_of_the_remaining_followers() -> None:
    server = established_leader(entries(1, 1))
    server.record(server.raft.change_members(Membership.of({A, B}, {D}), now=server.now))
    assert [server.raft.match_of(one) for one in (B, C, D)] == [3, None, 0]
    assert server.sent(AppendRequest, D) == [AppendRequest(2, 4, 2, (), 3)]


def test_follower_gets_a_snapshot_if_a_restart_lost_the_term_before_the_retained_entries() -> None:
    server = established_leader(entries(1, 1, first=3), snapshot_index=3)
    server.receive(C, AppendReply(2, False, 4, 2, 1))
    assert (server.emitted(SendSnapshot), server.sent(AppendRequest, C)) == (
        [SendSnapshot(C, 2)],
        [],
    )
