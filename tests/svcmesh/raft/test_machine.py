"""How one Raft server handles each message, in each role and for each cluster header."""

from math import nextafter

import pytest

from svcmesh.raft.cluster_meta import ClusterHeader, ClusterMeta
from svcmesh.raft.effects import (
    ClusterMismatchDetected,
    Committed,
    MembersChanged,
    ReadFailed,
    ReadReady,
    Role,
    RoleChanged,
    Save,
    Send,
    SnapshotInstalled,
)
from svcmesh.raft.machine import Busy, NotLeader
from svcmesh.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    ReadReply,
    ReadRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from svcmesh.raft.types import HardState, Membership, SnapshotMeta
from tests.svcmesh.raft.scripted import (
    CONFIG,
    MEMBERS,
    A,
    B,
    C,
    D,
    ScriptedServer,
    entries,
    established_leader,
)

TIMEOUT_S = CONFIG.election_timeout_s
OWN_CLUSTER = ClusterMeta("own", 1)


def follower(**options):
    """Return a follower of `B` in term 2, with two uncommitted entries from term 1."""
    server = ScriptedServer(entries(1, 1), term=2, **options)
    server.receive(B, Heartbeat(2, 0, 1))
    server.effects.clear()
    return server


def candidate():
    """Return a candidate in term 2 whose own vote is not on disk yet."""
    server = ScriptedServer()
    server.wait(2 * TIMEOUT_S)
    server.receive(B, VoteReply(2, True, is_pre=True))
    return server


def state_of(server):
    return server.raft.role, server.raft.term, server.raft.leader


def replies(server):
    """Finish any saves, and return all messages that the server has sent."""
    if server.emitted(Save):
        server.finish_saves()
    return [send.message for send in server.emitted(Send)]


# -- elections ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("vote_request", "reply", "hard_state"),
    [
        (VoteRequest(3, 2, 1, True), VoteReply(3, True, True), HardState(2)),
        (VoteRequest(2, 2, 1, True), VoteReply(2, False, True), HardState(2)),
        (VoteRequest(3, 1, 1, True), VoteReply(2, False, True), HardState(2)),
        (VoteRequest(1, 2, 1, False), VoteReply(2, False, False), HardState(2)),
        (VoteRequest(2, 2, 1, False), VoteReply(2, True, False), HardState(2, C)),
        (VoteRequest(3, 1, 2, False), VoteReply(3, True, False), HardState(3, C)),
        (VoteRequest(3, 1, 1, False), VoteReply(3, False, False), HardState(3)),
        (VoteRequest(3, 9, 0, False), VoteReply(3, False, False), HardState(3)),
    ],
)
def test_vote_requires_a_current_term_and_log(vote_request, reply, hard_state):
    server = follower()
    server.now += TIMEOUT_S
    server.receive(C, vote_request)
    assert replies(server) == [reply]
    saved = [HardState(2), *(save.hard_state for save in server.emitted(Save))]
    assert saved[-1] == server.raft.hard_state == hard_state


def test_server_votes_for_one_candidate_per_term_and_then_waits_for_it():
    server = ScriptedServer(term=2)
    server.now = server.raft.next_deadline_at
    server.receive(B, VoteRequest(2, 0, 0, False))
    server.receive(C, VoteRequest(2, 0, 0, False))
    assert server.sent(VoteReply, C) == [VoteReply(2, False, False)]
    assert server.raft.next_deadline_at >= server.now + TIMEOUT_S


@pytest.mark.parametrize("make_server", [follower, established_leader])
@pytest.mark.parametrize(
    ("vote_request", "expected"),
    [
        (VoteRequest(3, 9, 2, True), []),
        (VoteRequest(3, 9, 2, False), []),
        (VoteRequest(2, 9, 2, False), []),
        (VoteRequest(2, 9, 2, True), [VoteReply(2, False, True)]),
        (VoteRequest(1, 9, 2, False), [VoteReply(2, False, False)]),
        (VoteRequest(3, 9, 2, False, is_transfer=True), [VoteReply(3, True, False)]),
    ],
)
def test_server_with_a_leader_votes_only_in_a_transfer(make_server, vote_request, expected):
    server = make_server()
    server.receive(C, vote_request)
    assert replies(server) == expected


def test_server_that_has_never_had_a_term_votes_at_once():
    server = ScriptedServer(term=0)
    server.now += 0.001
    server.receive(B, VoteRequest(1, 0, 0, True))
    assert replies(server) == [VoteReply(1, True, True)]


@pytest.mark.parametrize(
    "message", [Heartbeat(2, 0, 2), AppendRequest(2, 2, 1, (), 0), Heartbeat(3, 0, 1)]
)
def test_message_from_the_leader_postpones_the_election(message):
    server = follower()
    server.now += 2 * TIMEOUT_S
    server.receive(B, message)
    assert state_of(server) == (Role.FOLLOWER, message.term, B)
    assert server.raft.leader_contact_at == server.now
    assert TIMEOUT_S <= server.raft.next_deadline_at - server.now <= 2 * TIMEOUT_S


def test_pre_vote_asks_the_other_voters_once_per_timeout_without_raising_the_term():
    server = ScriptedServer(members=Membership.of({A, B, C}, {D}))
    due_at = server.raft.next_deadline_at
    assert server.raft.handle_timer(now=nextafter(due_at, 0)) == []
    request = VoteRequest(2, 0, 0, is_pre=True)
    started = [RoleChanged(Role.PRE_CANDIDATE, 1, None), Send(B, request), Send(C, request)]
    assert server.raft.handle_timer(now=due_at) == started
    assert server.raft.handle_timer(now=due_at + 0.99 * TIMEOUT_S) == []


@pytest.mark.parametrize("members", [Membership.of({B, C}), Membership.of({B, C}, {A})])
def test_server_that_is_not_a_voter_starts_no_election(members):
    server = follower(members=members)
    server.receive(B, TimeoutNow(2))
    server.wait(2 * TIMEOUT_S)
    assert server.effects == []
    assert server.raft.next_deadline_at > server.now


def test_timeout_now_of_the_current_term_starts_an_election_without_a_pre_vote():
    server = follower()
    server.now += 2 * TIMEOUT_S
    server.receive(B, TimeoutNow(1))
    assert server.effects == []
    server.receive(B, TimeoutNow(2))
    assert (state_of(server), server.emitted(Send)) == ((Role.CANDIDATE, 3, None), [])
    assert server.emitted(Save)[-1].hard_state == HardState(3, A)
    assert replies(server) == [VoteRequest(3, 2, 1, is_pre=False, is_transfer=True)] * 2
    assert server.raft.next_deadline_at >= server.now + TIMEOUT_S


@pytest.mark.parametrize(
    ("reply", "term"),
    [(VoteReply(3, True, True), 2), (VoteReply(3, False, True), 3), (VoteReply(3, True, False), 3)],
)
def test_every_reply_with_a_higher_term_raises_the_term_except_a_granted_pre_vote(reply, term):
    server = follower()
    server.receive(C, reply)
    assert server.raft.term == term


def test_candidate_wins_once_its_own_vote_is_on_disk_and_only_once():
    server = candidate()
    server.receive(B, VoteReply(2, True, False))
    assert server.raft.role is Role.CANDIDATE
    server.finish_saves()
    assert server.emitted(RoleChanged)[-1] == RoleChanged(Role.LEADER, 2, A)
    assert server.sent(Heartbeat, C)
    server.receive(C, VoteReply(2, True, False))
    assert server.raft.log.last_index == 1


@pytest.mark.parametrize(
    "reply", [VoteReply(2, False, False), VoteReply(2, True, True), VoteReply(1, True, False)]
)
def test_denied_vote_or_vote_from_another_election_is_not_counted(reply):
    server = candidate()
    server.finish_saves()
    server.receive(B, reply)
    assert server.raft.role is Role.CANDIDATE


def test_own_vote_counts_only_in_the_election_for_which_it_was_saved():
    server = candidate()
    earlier = server.emitted(Save)[-1]
    server.receive(B, TimeoutNow(2))
    server.receive(B, VoteReply(3, True, False))
    assert server.raft.handle_saved(earlier.token, now=server.now) == []
    assert server.raft.role is Role.CANDIDATE


def test_candidate_that_hears_from_a_leader_of_its_term_counts_no_more_votes():
    server = candidate()
    server.receive(C, Heartbeat(2, 0, 1))
    server.finish_saves()
    server.receive(B, VoteReply(2, True, False))
    assert state_of(server) == (Role.FOLLOWER, 2, C)
    assert server.raft.hard_state == HardState(2, A)


def test_leader_that_steps_down_waits_an_election_timeout():
    server = established_leader()
    server.now += 2 * TIMEOUT_S
    assert server.raft.step_down(now=server.now) == [RoleChanged(Role.FOLLOWER, 2, None)]
    assert server.raft.next_deadline_at >= server.now + TIMEOUT_S


def test_leader_follows_the_sender_of_a_snapshot_from_a_later_term():
    server = established_leader()
    server.raft.handle_snapshot(B, 3, SnapshotMeta(9, 3, MEMBERS), now=server.now)
    assert (state_of(server), server.raft.log.commit) == ((Role.FOLLOWER, 3, B), 9)


def test_leader_ignores_another_leader_of_its_own_term():
    server = established_leader()
    server.receive(B, Heartbeat(2, 1, 1))
    server.receive(B, AppendRequest(2, 1, 2, entries(2, first=2), 2))
    server.effects += server.raft.handle_snapshot(B, 2, SnapshotMeta(9, 2, MEMBERS), now=server.now)
    assert (server.effects, state_of(server)) == ([], (Role.LEADER, 2, A))


# -- replication ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("message", "commit", "expected"),
    [
        (Heartbeat(1, 2, 7), 0, [HeartbeatReply(2, 7)]),
        (Heartbeat(2, 2, 7), 2, [HeartbeatReply(2, 7)]),
        (Heartbeat(2, 3, 7), 0, [AppendReply(2, False, 3, 2, 1), HeartbeatReply(2, 7)]),
        (AppendRequest(2, 3, 2, (), 3), 0, [AppendReply(2, False, 3, 2, 1)]),
        (AppendRequest(2, 1, 1, (), 2), 1, [AppendReply(2, True, 1)]),
        (AppendRequest(2, 2, 1, entries(2, first=3), 2), 2, [AppendReply(2, True, 3)]),
        (ReadRequest(2, 7, True), 0, [ReadReply(2, 7, 0)]),
        (AppendReply(2, True, 2), 0, []),
        (HeartbeatReply(2, 1), 0, []),
    ],
)
def test_follower_commits_only_what_it_shares_with_the_current_leader(message, commit, expected):
    server = follower()
    server.receive(B, message)
    assert replies(server) == expected
    assert server.raft.log.commit == commit
    assert server.emitted(Committed) == [Committed(commit)] * bool(commit)
    assert (server.raft.leader, server.emitted(MembersChanged)) == (B, [])


def test_repeated_append_is_acknowledged_without_a_disk_write_or_a_second_commit():
    server = follower()
    for _ in range(2):
        server.receive(B, AppendRequest(2, 0, 0, entries(1, 1), 2))
    server.receive(B, Heartbeat(2, 2, 2))
    assert (server.emitted(Save), server.emitted(Committed)) == ([], [Committed(2)])
    assert server.sent(AppendReply, B) == [AppendReply(2, True, 2)] * 2


def test_acknowledgment_is_dropped_if_the_term_changes_before_the_entries_are_on_disk():
    server = follower()
    server.receive(B, AppendRequest(2, 2, 1, entries(2, first=3), 0))
    server.receive(C, AppendRequest(3, 1, 1, entries(3, first=2), 0))
    assert server.raft.saved_index == 1
    assert replies(server) == [AppendReply(3, True, 2)]


def test_match_with_an_earlier_leader_commits_nothing_in_a_later_term():
    server = follower()
    server.receive(B, AppendRequest(2, 2, 1, (), 0))
    server.receive(C, AppendRequest(3, 1, 1, (), 2))
    assert server.raft.log.commit == 1


@pytest.mark.parametrize(
    ("term", "index", "last_term", "commit", "is_installed"),
    [
        (1, 9, 1, 1, False),
        (2, 1, 2, 1, False),
        (2, 2, 1, 2, False),
        (2, 2, 2, 2, True),
        (3, 9, 3, 9, True),
    ],
    ids=["stale leader", "committed", "in the log", "conflicting", "beyond the log"],
)
def test_snapshot_replaces_the_log_only_if_the_log_lacks_its_last_entry(
    term, index, last_term, commit, is_installed
):
    server, snapshot = follower(), SnapshotMeta(index, last_term, Membership.of({A, B}))
    server.receive(B, Heartbeat(2, 1, 2))
    server.effects = server.raft.handle_snapshot(B, term, snapshot, now=server.now)
    assert (server.raft.log.commit, server.raft.term) == (commit, max(term, 2))
    if is_installed:
        *_, installed, changed, save = server.effects
        assert (installed, changed) == (
            SnapshotInstalled(snapshot),
            MembersChanged(snapshot.members),
        )
        assert (save.hard_state.term, server.raft.members) == (term, snapshot.members)
    else:
        assert (server.emitted(SnapshotInstalled), server.raft.members) == ([], MEMBERS)
    assert replies(server) == [AppendReply(term, True, commit)] * (term >= 2)


# -- requests from the driver ---------------------------------------------------------------------


def test_server_without_a_leader_rejects_every_request():
    raft, rejected = ScriptedServer().raft, (NotLeader(), [])
    assert raft.propose([b"write"], now=0.0) == raft.read(now=0.0) == rejected
    assert raft.change_members(MEMBERS, now=0.0) == raft.transfer(B, now=0.0) == rejected
    assert raft.change_cluster_meta(OWN_CLUSTER, now=0.0) == rejected


def test_sole_voter_serves_reads_alone_and_cannot_be_removed():
    server = ScriptedServer(members=Membership.of({A}))
    server.wait(2 * TIMEOUT_S)
    for _ in range(2):
        server.finish_saves()
    read, effects = server.raft.read(now=server.now)
    assert effects == [ReadReady(read, 1)]
    assert isinstance(server.raft.change_members(Membership((), (A,)), now=server.now)[0], Busy)


def test_leader_steps_down_once_its_removal_is_committed():
    server = established_leader()
    server.record(server.raft.change_members(Membership.of({B, C}), now=server.now))
    server.acknowledge_log(B)
    assert server.raft.role is Role.LEADER
    server.acknowledge_log(C)
    assert server.raft.role is Role.FOLLOWER


def test_cluster_metadata_changes_only_when_the_previous_is_committed_and_on_every_member():
    def change():
        return server.record(server.raft.change_cluster_meta(ClusterMeta("id"), now=server.now))

    server = ScriptedServer(members=Membership.of({A, B}, {C}))
    server.win_election()
    assert isinstance(change(), Busy)
    server.acknowledge_log(B)
    assert change() == 2
    for member in (B, C):
        server.acknowledge_log(member)
    assert isinstance(change(), Busy)
    server.finish_saves()
    assert change() == 3
    server.finish_saves()
    server.acknowledge_log(B)
    assert isinstance(change(), Busy)
    server.acknowledge_log(C)
    assert change() == 4


def test_follower_read_ends_once_with_the_reply_of_the_current_leader():
    server = follower()
    server.receive(B, AppendRequest(2, 1, 1, (), 0))
    ready, failed = (server.record(server.raft.read(now=server.now)) for _ in range(2))
    assert [request.id for request in server.sent(ReadRequest, B)] == [ready, failed]
    server.effects.clear()
    for reply in [ReadReply(1, ready, 1), *[ReadReply(2, ready, 2), ReadReply(2, failed, 0)] * 2]:
        server.receive(B, reply)
    assert server.effects == [Committed(1), ReadReady(ready, 2), ReadFailed(failed)]


def test_follower_repeats_an_unanswered_read_after_a_heartbeat():
    server = follower()
    read = server.record(server.raft.read(now=server.now, by_lease=True))
    server.now += CONFIG.heartbeat_s
    server.receive(B, Heartbeat(2, 0, 2))
    assert server.sent(ReadRequest, B) == [ReadRequest(2, read, True)] * 2


# -- cluster headers ------------------------------------------------------------------------------


@pytest.mark.parametrize("header", [None, ClusterHeader("other", 1, True)])
def test_message_or_snapshot_from_another_cluster_is_only_reported(header):
    raft, detected = follower(cluster_meta=OWN_CLUSTER).raft, [ClusterMismatchDetected(C, header)]
    assert raft.handle_message(C, Heartbeat(9, 0, 1), header, now=0.0) == detected
    assert raft.accepts_snapshot(C, header) == (False, detected)
    assert raft.accepts_snapshot(C, ClusterHeader("own", 1, False)) == (True, [])


def test_empty_server_joins_only_the_first_cluster_that_invites_it():
    raft = ScriptedServer(term=0, members=Membership(())).raft
    for header, reply_headers in [
        (None, [None]),
        (ClusterHeader("other", 0, False), [None]),
        (ClusterHeader("own", 1, False), []),
        (ClusterHeader("own", 1, True), [ClusterHeader("own", 1, False)]),
        (ClusterHeader("own", 1, False), [ClusterHeader("own", 1, False)]),
        (ClusterHeader("other", 1, True), []),
        (None, []),
    ]:
        effects = raft.handle_message(B, Heartbeat(1, 0, 1), header, now=0.0)
        assert [one.header for one in effects if isinstance(one, Send)] == reply_headers, header


def test_only_the_leader_invites_and_only_learners_of_a_committed_membership():
    def invited():
        receivers = {send.to for send in server.emitted(Send) if send.header.invites}
        server.effects.clear()
        return receivers

    server = established_leader(cluster_meta=OWN_CLUSTER)
    server.record(server.raft.change_members(Membership.of({A, B, C}, {D}), now=server.now))
    server.finish_saves()
    assert invited() == set()
    server.acknowledge_log(B)
    server.wait(CONFIG.heartbeat_s)
    assert invited() == {D}
    server.raft.step_down(now=server.now)
    server.receive(D, ReadRequest(2, 7, False))
    assert server.sent(ReadReply, D)
    assert invited() == set()
