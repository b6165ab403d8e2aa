"""The in-memory log: compaction, truncation, and the configuration that its entries define."""

import pytest

from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterMeta
from svcmesh.raft.log import RaftLog, entries_matching_snapshot
from svcmesh.raft.types import EntryKind, LogEntry, Membership, SnapshotMeta
from tests.svcmesh.raft.scripted import MEMBERS, A, B, C, entries

START = SnapshotMeta(0, 0, MEMBERS)
TERMS = (1, 1, 2, 3, 3)
WITHOUT_A, ONLY_B = Membership.of({B, C}), Membership.of({B})
UNVERSIONED, VERSIONED = ClusterMeta("id", 0), ClusterMeta("id", 1)
CHANGES = [
    LogEntry(1, 1, EntryKind.CLUSTER_META, UNVERSIONED.encode()),
    LogEntry(2, 1, EntryKind.MEMBERS, WITHOUT_A.encode()),
    LogEntry(3, 1, EntryKind.CLUSTER_META, VERSIONED.encode()),
    LogEntry(4, 1, EntryKind.MEMBERS, ONLY_B.encode()),
]
CONFIGS = [
    (MEMBERS, NO_CLUSTER_META),
    (MEMBERS, UNVERSIONED),
    (WITHOUT_A, UNVERSIONED),
    (WITHOUT_A, VERSIONED),
    (ONLY_B, VERSIONED),
]
"""The configuration at each index of a log with `CHANGES`."""


def known_terms(log):
    return {index: log.term(index) for index in range(9) if log.term(index) is not None}


def compacted(log, index, *, trailing):
    log.commit = index
    log.compact(log.meta_at(index), trailing=trailing)
    return log


@pytest.mark.parametrize(
    ("index", "term", "matches"),
    [(2, 1, True), (3, 2, True), (3, 1, False), (4, 3, True), (4, 2, False), (5, 3, False)],
)
def test_stored_entries_are_kept_only_if_they_agree_with_the_snapshot(index, term, matches):
    stored = entries(2, 3, first=3)
    kept = entries_matching_snapshot(SnapshotMeta(index, term, MEMBERS), stored)
    assert kept == list(stored) * matches


@pytest.mark.parametrize(
    ("first", "terms"),
    [(4, {3: 2, 4: 3, 5: 3}), (3, {3: 2, 4: 3, 5: 3}), (2, {2: 1, 3: 2, 4: 3, 5: 3})],
)
def test_restart_keeps_the_entries_that_overlap_the_snapshot(first, terms):
    log = RaftLog(SnapshotMeta(3, 2, MEMBERS), entries(*TERMS)[first - 1 :])
    assert (log.first_index, log.commit, log.last_index) == (first, 3, 5)
    assert known_terms(log) == terms


@pytest.mark.parametrize(("trailing", "first"), [(0, 5), (1, 4), (3, 2), (4, 1), (9, 1)])
def test_compaction_keeps_the_trailing_entries_and_the_term_before_them(trailing, first):
    log = compacted(RaftLog(START, entries(*TERMS)), 4, trailing=trailing)
    assert (log.snapshot.index, log.first_index) == (4, first)
    assert list(log.between(first - 1, 5)) == list(entries(*TERMS)[first - 1 :])
    assert known_terms(log) == {at: term for at, term in enumerate(TERMS, 1) if at >= first - 1}


def test_compaction_does_not_retain_more_entries_than_the_previous_one_left():
    log = compacted(RaftLog(START, entries(*TERMS)), 3, trailing=0)
    assert compacted(log, 4, trailing=9).first_index == 4
    assert known_terms(log) == {3: 2, 4: 3, 5: 3}


@pytest.mark.parametrize("how", ["compaction", "restart", "reset"])
def test_log_without_entries_ends_at_its_snapshot(how):
    snapshot = SnapshotMeta(5, 3, MEMBERS)
    if how == "compaction":
        log = compacted(RaftLog(START, entries(*TERMS)), 5, trailing=0)
    elif how == "restart":
        log = RaftLog(snapshot, [])
    else:
        (log := RaftLog(START, CHANGES)).reset(snapshot)
    assert (log.first_index, log.commit, log.last_index, log.last_term) == (6, 5, 5, 3)
    assert (log.snapshot, log.members, log.cluster_meta) == (snapshot, MEMBERS, NO_CLUSTER_META)
    assert not log.starts_with_cluster_meta


@pytest.mark.parametrize("first", range(1, 6))
def test_truncation_restores_the_configuration_before_the_first_replaced_entry(first):
    log = RaftLog(START, CHANGES)
    log.append(entries(2, first=first))
    assert (log.members, log.cluster_meta) == CONFIGS[first - 1]
    assert list(log.between(0, log.last_index)) == [*CHANGES[: first - 1], *entries(2, first=first)]


@pytest.mark.parametrize("snapshot_index", range(5))
@pytest.mark.parametrize("restarts", [False, True])
def test_snapshot_has_the_configuration_at_its_index(snapshot_index, restarts):
    log = compacted(RaftLog(START, CHANGES), snapshot_index, trailing=9)
    log = RaftLog(log.snapshot, CHANGES) if restarts else log
    for index in range(snapshot_index, 5):
        assert log.meta_at(index) == SnapshotMeta(index, min(index, 1), *CONFIGS[index])
    assert (log.members_index, log.cluster_meta_index) == (4, max(3, snapshot_index))


def test_snapshot_overrides_the_configuration_in_the_entries_that_it_covers():
    """Outage recovery stores a snapshot with a configuration that no entry has."""
    log = RaftLog(SnapshotMeta(4, 1, MEMBERS), CHANGES)
    assert (log.members, log.cluster_meta) == (MEMBERS, NO_CLUSTER_META)


@pytest.mark.parametrize(
    ("count", "commit", "candidates"),
    [(0, 0, "abc"), (2, 1, "abc"), (2, 2, "bc"), (4, 0, "bc"), (4, 3, "bc"), (4, 4, "b")],
)
def test_removed_voter_may_campaign_until_its_removal_is_known_to_be_committed(
    count, commit, candidates
):
    log = RaftLog(START, CHANGES[:count])
    log.commit = commit
    assert "".join(filter(log.may_stand, "abcd")) == candidates


def test_voter_may_campaign_before_its_addition_is_committed():
    added = LogEntry(1, 1, EntryKind.MEMBERS, MEMBERS.encode())
    assert RaftLog(SnapshotMeta(0, 0, WITHOUT_A), [added]).may_stand(A)


def test_log_is_blank_only_without_entries_and_members():
    empty = SnapshotMeta(0, 0, Membership(()))
    assert RaftLog(empty, []).is_blank
    assert not RaftLog(empty, entries(1)).is_blank
    assert not RaftLog(START, []).is_blank


def test_log_starts_with_cluster_metadata_only_if_that_is_entry_1():
    assert RaftLog(START, CHANGES).starts_with_cluster_meta
    assert not RaftLog(START, entries(1)).starts_with_cluster_meta
    assert not compacted(RaftLog(START, CHANGES), 2, trailing=0).starts_with_cluster_meta


@pytest.mark.parametrize(
    ("bytes_max", "entries_max", "indexes"),
    [(99, 9, [2, 3, 4]), (99, 2, [2, 3]), (20, 9, [2, 3]), (19, 9, [2]), (1, 9, [2])],
)
def test_slice_is_within_its_limits_but_never_empty(bytes_max, entries_max, indexes):
    log = RaftLog(START, [entry._replace(data=bytes(10)) for entry in entries(1, 1, 1, 1)])
    found = log.slice(2, bytes_max=bytes_max, entries_max=entries_max)
    assert [entry.index for entry in found] == indexes


@pytest.mark.parametrize(
    ("previous", "hint"),
    [((9, 9), (5, 3)), ((4, 9), (4, 3)), ((5, 2), (3, 2)), ((5, 1), (2, 1)), ((1, 1), (1, 0))],
)
def test_hint_is_the_last_entry_that_may_match(previous, hint):
    log = compacted(RaftLog(START, entries(*TERMS)), 2, trailing=0)
    assert log.hint(*previous) == hint


def test_hint_does_not_go_below_the_snapshot():
    assert RaftLog(SnapshotMeta(3, 2, MEMBERS), entries(3, first=4)).hint(4, 1) == (3, 2)
