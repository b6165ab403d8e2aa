"""The rules on which durable writes and linearizable reads depend."""

from random import Random

from svcmesh.raft.effects import ReadReady
from svcmesh.raft.machine import Raft
from svcmesh.raft.messages import AppendReply, AppendRequest, Heartbeat, ReadReply, ReadRequest
from svcmesh.raft.types import HardState, LogIndex, ReadId, SnapshotMeta, Term
from tests.svcmesh.raft.scripted import CONFIG, MEMBERS, A, B, ScriptedServer, entries

START = LogIndex(0)


def leader() -> ScriptedServer:
    server = ScriptedServer()
    server.win_election()
    server.acknowledge_log(B)
    server.acknowledge_heartbeat(B)
    return server


def test_follower_acknowledges_entries_only_after_they_are_on_disk() -> None:
    server = ScriptedServer()
    server.receive(B, AppendRequest(Term(1), START, Term(0), entries(1), START))
    assert server.sent(AppendReply, B) == []
    server.finish_saves()
    assert server.sent(AppendReply, B) == [AppendReply(Term(1), True, LogIndex(1))]


def test_leader_counts_its_own_copy_only_after_it_is_on_disk() -> None:
    server = leader()
    index = server.record(server.raft.propose([b"write"], now=server.now))
    server.acknowledge_log(B)
    assert server.raft.log.commit < index
    server.finish_saves()
    assert server.raft.log.commit == index


def test_new_leader_uses_no_lease_before_it_knows_the_commit_index() -> None:
    server = ScriptedServer(entries(1, 1))
    server.win_election()
    server.acknowledge_heartbeat(B)
    assert not server.raft.has_lease(server.raft.log.commit, now=server.now)
    server.record(server.raft.read(now=server.now, by_lease=True))
    assert server.emitted(ReadReady) == []


def test_lease_starts_when_the_heartbeat_was_sent() -> None:
    server = leader()
    server.wait(CONFIG.heartbeat_s)
    server.now += 0.9 * CONFIG.lease_s
    server.acknowledge_heartbeat(B)
    assert server.raft.has_lease(server.raft.log.commit, now=server.now)
    server.now += 0.2 * CONFIG.lease_s
    assert not server.raft.has_lease(server.raft.log.commit, now=server.now)


def test_lease_allows_for_clocks_that_differ_by_30_percent() -> None:
    assert CONFIG.lease_s <= 0.7 * CONFIG.election_timeout_s


def test_leader_gives_no_read_index_for_a_request_of_an_earlier_term() -> None:
    server = leader()
    server.receive(B, ReadRequest(Term(1), ReadId(7), True))
    assert server.sent(ReadReply, B) == [ReadReply(server.raft.term, ReadId(7), START)]


def test_read_index_from_before_a_restart_does_not_confirm_a_new_read() -> None:
    def first_read(seed: int) -> object:
        raft = Raft(
            CONFIG,
            A,
            hard_state=HardState(Term(1)),
            snapshot=SnapshotMeta(START, Term(0), MEMBERS),
            entries=(),
            now=0.0,
            rng=Random(seed),
        )
        raft.handle_message(B, Heartbeat(Term(1), START, 1), now=0.0)
        return raft.read(now=0.0)[0]

    assert first_read(seed=1) != first_read(seed=2)
