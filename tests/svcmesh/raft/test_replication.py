"""A follower's handling of entries from a deposed leader, and of snapshots."""

import pytest

from svcmesh.raft.messages import AppendReply, AppendRequest, Heartbeat
from svcmesh.raft.types import LogIndex, SnapshotMeta, Term
from tests.svcmesh.raft.scripted import MEMBERS, B, C, ScriptedServer, entries


def test_append_from_an_earlier_term_is_rejected_with_the_current_term() -> None:
    server = ScriptedServer(entries(1))
    server.receive(B, Heartbeat(Term(2), LogIndex(0), 1))
    server.finish_saves()
    stale = AppendRequest(Term(1), LogIndex(1), Term(1), entries(1, first=2), LogIndex(2))
    server.receive(C, stale)
    raft = server.raft
    assert (raft.leader, raft.log.last_index, raft.log.commit) == (B, 1, 0)
    assert server.sent(AppendReply, C) == [AppendReply(Term(2), False, LogIndex(0))]


@pytest.mark.parametrize("entry_count", [1, 5])
def test_snapshot_that_replaces_the_log_sets_the_saved_index(entry_count: int) -> None:
    """If this server becomes the leader, its saved index counts toward the quorum."""
    server = ScriptedServer(entries(*[1] * entry_count))
    snapshot = SnapshotMeta(LogIndex(3), Term(2), MEMBERS)
    server.effects += server.raft.handle_snapshot(B, Term(2), snapshot, now=server.now)
    server.finish_saves()
    assert server.raft.saved_index == server.raft.log.last_index == 3
