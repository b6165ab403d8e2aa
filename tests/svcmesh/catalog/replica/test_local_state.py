"""The records that an agent exposes to peers, accepts from them, and includes in its hashes."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.digest import Item
from svcmesh.catalog.replica.external.store import CONTENT
from svcmesh.catalog.replica.repair.peer_consistency import Version
from tests.svcmesh.catalog.replica.local_states import (
    ALL_BUCKETS,
    EPOCH,
    LocalState,
    origin,
    page,
    summary,
    tombstone,
    want,
)

BUDGET_BYTES = 10_000
DAY_S = 24 * 3600
WRITERS = [("me", False), ("a", False), ("me", True), ("a", True)]


def populated(writers=WRITERS) -> LocalState:
    """Return a state with one record of each (node, is_external), and with computed hashes."""
    state = LocalState()
    for node, is_external in writers:
        if node == "me":
            (state.publish_external if is_external else state.publish)("s1")
        else:
            state.store(page(node, 0, 1, is_external=is_external))
    assert state.digest.total or not writers
    return state


def without(*hidden) -> LocalState:
    return populated([writer for writer in WRITERS if writer not in hidden])


def shown(state: LocalState):
    """Return the data that a peer can fetch from `state` by anti-entropy."""
    requests = [want(node, is_external=is_external) for node, is_external in WRITERS]
    return (
        state.live_fingerprint,
        state.live_buckets,
        state.digest.total,
        {one for bucket in ALL_BUCKETS for one in state.summaries(bucket)},
        state.report_failed(),
        [state.serve(request, BUDGET_BYTES) for request in requests],
    )


def test_peers_see_and_can_fetch_the_records_of_each_writer():
    state = populated()
    listed = [one for bucket in ALL_BUCKETS for one in state.summaries(bucket)]
    expected = {(origin(node), is_external) for node, is_external in WRITERS}
    assert {(one.origin, one.is_external) for one in listed} == {*expected, (CONTENT, True)}
    for node, is_external in WRITERS:
        (served,) = state.serve(want(node, is_external=is_external), BUDGET_BYTES)
        assert (served.origin, served.is_external, served.through) == (origin(node), is_external, 1)


def test_different_external_records_at_the_same_version_have_different_hashes():
    one, other = LocalState(), LocalState()
    one.publish_external("web")
    other.publish_external("db")
    assert one.digest.total != other.digest.total


@pytest.mark.parametrize(
    ("hide", "hidden"),
    [
        (LocalState.hide_own, [("me", False)]),
        (LocalState.hide_external, [("me", True), ("a", True)]),
    ],
)
def test_hidden_records_look_to_peers_as_if_they_did_not_exist(hide, hidden):
    state = populated()
    for _ in range(2):
        hide(state, True)
        assert shown(state) == shown(without(*hidden))
        hide(state, False)
        assert shown(state) == shown(populated())


def test_external_records_that_arrive_while_they_are_hidden_are_shown_afterward():
    state = without(("a", True))
    state.hide_external(True)
    assert state.store(page("a", 0, 1, is_external=True))
    assert shown(state) == shown(without(("me", True), ("a", True)))
    state.hide_external(False)
    assert shown(state) == shown(populated())


@pytest.mark.parametrize("others", [[], [("me", True)]])
def test_discarding_external_records_leaves_only_those_of_this_run(others):
    state = without(*others)
    state.discard_external()
    assert shown(state) == shown(without(("a", True), *others))


@pytest.mark.parametrize(("node", "is_retained"), [("me", True), ("a", False)])
def test_unbound_node_is_hidden_and_only_the_local_one_retains_its_records(node, is_retained):
    state = populated()
    state.members.remove(node)
    state.unbind(node)
    assert shown(state) == shown(without((node, False)))
    state.members.add(node)
    state.bind(node)
    assert shown(state) == shown(populated() if is_retained else without((node, False)))


def test_records_that_arrive_before_their_member_are_hidden_until_it_is_bound():
    state = without(("a", False))
    state.members.remove("a")
    state.store(page("a", 0, 1))
    assert shown(state) == shown(without(("a", False)))
    state.members.add("a")
    state.bind("a")
    assert shown(state) == shown(populated())


def test_node_without_records_does_not_change_the_hashes():
    state = LocalState()
    state.store(page("a", 0, 0))
    assert state.digest.total == 0


@pytest.mark.parametrize("recovers", [False, True])
def test_failed_member_is_reported_instead_of_compared_until_it_recovers_or_is_reaped(recovers):
    state, live = populated(), without(("a", False))
    state.fail("a")
    assert state.live_buckets == tuple(live.digest.buckets)
    assert state.live_fingerprint == live.digest.total
    assert state.digest.total == populated().digest.total
    assert state.report_failed() == (state.own.summary("a"),)
    state.failed.clear()
    if recovers:
        state.note_health("a")
    else:
        state.members.remove("a")
        state.unbind("a")
    assert shown(state) == shown(populated() if recovers else live)


@pytest.mark.parametrize(
    ("node", "is_external", "is_comparable", "has_failed", "is_wanted"),
    [
        ("a", False, True, False, True),
        ("b", False, True, True, True),
        ("b", True, True, False, True),
        ("unknown", False, False, False, False),
        ("unknown", True, True, False, True),
        ("me", False, True, False, False),
        ("me", True, True, False, True),
    ],
)
def test_membership_applies_to_a_nodes_own_records_but_not_to_its_external_writes(
    node, is_external, is_comparable, has_failed, is_wanted
):
    state, remote = LocalState(), summary(node, is_external=is_external)
    state.fail("b")
    item = Item(is_external, node, EPOCH if is_external else 0)
    assert state.is_comparable(remote) is is_comparable
    assert state.lacks(item, Version(EPOCH, 2)) is is_comparable
    assert state.is_of_failed_member(remote) is has_failed
    expected = want(node, is_external=is_external) if is_wanted else None
    assert state.want(remote, loose_after=0, now=0.0) == expected


@pytest.mark.parametrize("item", [Item(False, "a", 0), Item(True, "a", EPOCH)])
def test_only_a_later_version_counts_as_missing(item):
    state = populated([("a", item.is_external)])
    assert [state.lacks(item, Version(EPOCH, seq)) for seq in range(3)] == [False, False, True]


@pytest.mark.parametrize(
    ("changes", "claimed"),
    [
        ({}, None),
        ({"through": 0, "hash": 1}, None),
        ({"through": 2}, EPOCH),
        ({"hash": 1}, EPOCH),
        ({"origin": origin("me", EPOCH - 1), "through": 9, "hash": 1}, None),
        ({"origin": origin("me", EPOCH + 1), "through": 0}, EPOCH + 1),
        ({"origin": origin("a", EPOCH + 1)}, None),
        ({"is_external": True, "hash": 0}, None),
        ({"is_external": True, "through": 0}, None),
        ({"is_external": True, "through": 2}, EPOCH),
        ({"is_external": True, "origin": origin("me", EPOCH - 1)}, None),
        ({"is_external": True, "origin": origin("me", EPOCH + 1)}, None),
    ],
    ids=str,
)
def test_only_records_that_would_override_this_run_are_an_epoch_conflict(changes, claimed):
    state = populated()
    state.check_epoch_conflict(replace(state.own.summary("me"), **changes))
    assert state.claimed_epoch == claimed


def test_external_write_in_the_name_of_a_run_that_made_none_is_an_epoch_conflict():
    state = LocalState()
    state.check_epoch_conflict(summary("me", 1, is_external=True))
    assert state.claimed_epoch == EPOCH


@pytest.mark.parametrize(
    ("epochs", "claimed"),
    [([EPOCH - 1, EPOCH], None), ([EPOCH + 1, EPOCH + 3, EPOCH + 2], EPOCH + 3)],
)
def test_pages_about_the_local_node_are_rejected_and_claim_their_highest_later_epoch(
    epochs, claimed
):
    state = populated()
    assert state.store(*(page("me", 0, 2, epoch=epoch) for epoch in epochs)) == []
    assert shown(state) == shown(populated())
    assert state.claimed_epoch == claimed


@pytest.mark.parametrize(("epoch", "is_accepted"), [(EPOCH - 1, True), (EPOCH, False)])
def test_external_writes_of_the_local_agent_are_accepted_only_for_other_runs(epoch, is_accepted):
    state, remote = LocalState(), page("me", 0, 1, is_external=True, epoch=epoch)
    assert state.store(remote) == ([remote] if is_accepted else [])
    assert state.external.usage().records == is_accepted


@pytest.mark.parametrize("is_external", [False, True])
def test_overlapping_page_is_new_only_in_part_and_does_not_restore_a_purged_record(is_external):
    state = LocalState()
    first, overlapping = (page("a", 0, through, is_external=is_external) for through in (1, 3))
    deletion = tombstone(2, "s1", node=first.entries[0].key.node)
    state.store(first, replace(first, after=1, through=2, entries=(deletion,)))
    state.purge(now=DAY_S + 1, wall_ms=2**42)
    assert state.store(first, overlapping, overlapping) == [overlapping]
    log = state.external.log(origin("a")) if is_external else state.own.log("a")
    assert ([entry.key.id for entry in log.entries()], log.floor) == (["s3"], 2)


def test_purge_drops_the_records_of_nodes_that_never_became_members():
    state = LocalState()
    state.store(page("a", 0, 1), page("unknown", 0, 1))
    state.purge(now=61.0, wall_ms=2**42)
    assert [state.own.log(node) is None for node in ("a", "unknown")] == [False, True]


def test_only_the_tombstones_of_other_agents_nodes_are_purged_after_ten_minutes():
    state = LocalState()
    for is_external in False, True:
        first = page("a", 0, 1, is_external=is_external)
        state.store(replace(first, entries=(tombstone(1, "s1", node=first.entries[0].key.node),)))
    state.own.write(state.own_log, tombstone(1, "s1"))
    logs = state.own.log("a"), state.own_log, state.external.log(origin("a"))
    for now, kept in (599, [1, 1, 1]), (601, [0, 1, 1]), (DAY_S, [0, 1, 1]), (DAY_S + 1, [0, 0, 0]):
        state.purge(now=now, wall_ms=2**42)
        assert [log.tombstones for log in logs] == kept
