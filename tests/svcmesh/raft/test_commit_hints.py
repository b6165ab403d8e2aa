"""A restarted server commits its log up to a saved hint only if it has that very entry."""

import pytest

from svcmesh.raft.cluster_meta import ClusterHeader, ClusterMeta
from svcmesh.raft.effects import Committed
from svcmesh.raft.messages import AppendRequest, Heartbeat, ReadReply
from svcmesh.raft.types import CommitHint
from tests.svcmesh.raft.scripted import B, ScriptedServer, entries


def restarted():
    """Return a server with a snapshot at index 2, and a log that ends at index 5."""
    log = entries(1, 1, 1, 2, 2)
    return ScriptedServer(log, term=2, snapshot_index=2, cluster_meta=ClusterMeta("ours", 1))


def test_hint_restores_the_commit_index_of_the_previous_run():
    before = restarted()
    before.receive(B, Heartbeat(term=2, commit=4, round=1))
    assert restarted().raft.handle_commit_hint(before.raft.log.commit_hint) == [Committed(4)]


@pytest.mark.parametrize(
    "hint",
    [
        pytest.param(CommitHint(6, 2, "ours"), id="entry was never saved"),
        pytest.param(CommitHint(4, 3, "ours"), id="different term"),
        pytest.param(CommitHint(4, 2, "theirs"), id="different cluster"),
        pytest.param(CommitHint(1, 1, "ours"), id="before the snapshot"),
    ],
)
def test_hint_that_the_log_does_not_confirm_is_ignored(hint):
    raft = restarted().raft
    assert (raft.handle_commit_hint(hint), raft.log.commit) == ([], 2)


def test_hint_never_lowers_the_commit_index():
    server = restarted()
    server.receive(B, Heartbeat(term=2, commit=5, round=1))
    assert server.raft.handle_commit_hint(CommitHint(4, 2, "ours")) == []
    assert server.raft.log.commit == 5


def test_next_leader_replaces_the_entries_after_the_hint():
    server = restarted()
    server.raft.handle_commit_hint(CommitHint(4, 2, "ours"))
    new = entries(3, first=5)
    server.receive(B, AppendRequest(term=3, prev_index=4, prev_term=2, entries=new, commit=5))
    assert server.raft.log.commit_hint == CommitHint(5, 3, "ours")


@pytest.mark.parametrize(
    ("message", "is_disputed"),
    [
        (AppendRequest(term=3, prev_index=3, prev_term=1, entries=(), commit=0), True),
        (AppendRequest(term=3, prev_index=4, prev_term=3, entries=(), commit=0), True),
        (AppendRequest(term=3, prev_index=4, prev_term=2, entries=(), commit=0), False),
        (AppendRequest(term=3, prev_index=5, prev_term=3, entries=(), commit=0), False),
        (AppendRequest(term=2, prev_index=3, prev_term=1, entries=(), commit=0), True),
        (AppendRequest(term=1, prev_index=3, prev_term=1, entries=(), commit=0), False),
        (ReadReply(term=3, id=1, index=4), True),
        (ReadReply(term=2, id=1, index=4), False),
        (ReadReply(term=3, id=1, index=0), False),
    ],
)
def test_only_a_current_leader_that_may_lack_the_entry_disputes_a_hint(message, is_disputed):
    raft = restarted().raft
    raft.handle_commit_hint(CommitHint(4, 2, "ours"))
    assert raft.disputes_commit(message, ClusterHeader("ours", 1, False)) == is_disputed
    assert not raft.disputes_commit(message, ClusterHeader("theirs", 1, False))
