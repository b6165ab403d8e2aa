"""The rules of `ExternalStore`. `../test_external.py` tests them in clusters."""

from contextlib import nullcontext
from itertools import product
from random import Random

import pytest

from svcmesh.catalog.records import Kind, ServiceRecord
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.hlc import COUNTER_BITS, READING_MAX
from svcmesh.catalog.replica.external.journal_format import Transaction
from svcmesh.catalog.replica.external.store import (
    CONTENT,
    FROM_ITS_START,
    KEYS_FACTOR,
    WRITERS_FACTOR,
    ExternalStore,
)
from svcmesh.catalog.replica.messages import ExternalPage, Page, Summary, Want
from svcmesh.catalog.replica.paging import size_bytes
from tests.svcmesh.catalog.replica.external.stores import (
    Agent,
    converge,
    entry,
    key,
    origin,
    page,
    written,
)

FAR_AHEAD_MS = 10**9
TIMEOUT_S = ReplicaConfig().reply_timeout_s


def test_agents_converge_on_the_last_writes_and_save_every_step():
    for seed in range(2):
        rng, agents, expected = Random(seed), [Agent(name) for name in "abc"], {}
        for step in range(1, 25):
            agent, peer = rng.sample(agents, 2)
            agent.wall_ms = step
            if rng.random() < 0.5:
                changes = {id_: rng.choice([step, None]) for id_ in rng.sample("wxyz", 2)}
                entries = agent.write(**changes)
                peer.receive(agent.origin.node_id, entries[-1], after=entries[-1].seq - 1)
                expected |= changes
            else:
                rng.choice([agent.pull, agent.rebuild])(peer)
            agent.records()
        assert converge(*agents) == {id_: value for id_, value in expected.items() if value}, seed


# -- timestamps and deletions -------------------------------------------------------------------


def test_amendment_replaces_the_local_version_by_the_smallest_step():
    agent = Agent("a")
    agent.receive("z", entry("x", 1, clock=50))
    clock = agent.store.clock_after(key("x"), wall_ms=FAR_AHEAD_MS)
    agent.store.write_at(agent.origin, written("x", 2), clock, now=0)
    assert (clock, agent.records()) == (51, {"x": 2})


@pytest.mark.parametrize("wall_ms", [0, 500_000])
def test_amendment_of_an_unknown_key_is_dated_after_purged_tombstones_and_before_now(wall_ms):
    at_ms = Agent("a", tombstone_s=100).store.clock_after(key("x"), wall_ms=wall_ms) >> COUNTER_BITS
    assert wall_ms - 100_000 < at_ms < wall_ms if wall_ms else at_ms == 1


def test_write_with_a_given_timestamp_loses_to_the_next_write_and_cannot_overflow():
    agent = Agent("a")
    agent.store.write_at(agent.origin, written("x", 1), 2**60, now=0)
    agent.write(x=2)
    agent.store.write_at(agent.origin, written("y", 1), READING_MAX + 1, now=0)
    assert (agent.records(), agent.store.stamp(key("y")).clock) == ({"x": 2, "y": 1}, READING_MAX)


@pytest.mark.parametrize("way", ["page", "full transfer", "held journal", "restart"])
def test_write_replaces_a_record_from_a_clock_that_is_ahead(way):
    agent, peer = Agent("a"), Agent("z")
    peer.write(old=1)
    peer.wall_ms = FAR_AHEAD_MS
    peer.write(x=1)
    match way:
        case "page":
            agent.pull(peer)
        case "full transfer":
            agent.rebuild(peer)
        case "held journal":
            agent.store.merge_saved(peer.saved(), ignored=(), now=0)
        case "restart":
            agent = peer.restarted()
    agent.write(x=2)
    assert agent.records() == {"old": 1, "x": 2}


def test_last_deletion_of_a_service_is_known_after_it_was_registered_again():
    agent, body = Agent("a"), ServiceRecord("web", "web")
    store, at = agent.store, RecordKey("db", Kind.SERVICE, "web")
    found = []
    for clock, raw in (10, encode_body(body)), (20, None), (30, encode_body(body)):
        store.write_at(agent.origin, (at, raw, raw and body), clock, now=0)
        found.append((store.deletion(at), store.has_tombstones))
    assert found == [(None, False), ((20, "a"), True), ((20, "a"), True)]
    # An earlier release writes no marker.
    agent.receive("z", Entry(at, 1, None, None, 40))
    assert store.deletion(at) == (40, "z")
    agent.purge()
    assert (store.deletion(at), store.winner(at), store.has_tombstones) == (None, None, False)


def test_sequence_number_before_a_spaced_write_is_unused():
    agent, records = Agent("a"), [written(id_, 1) for id_ in "xyz"]
    entries = agent.store.write(agent.origin, records, now=0, wall_ms=1, spaced={key("y")})
    assert [one.seq for one in entries] == [1, 3, 4]
    assert agent.store.winner(key("y")) == entries[1]


@pytest.mark.parametrize("way", ["write", "page", "full transfer", "held journal"])
def test_tombstone_is_retained_from_the_time_of_its_arrival(way):
    agent, peer = Agent("a"), Agent("z")
    peer.write(x=None)
    agent.now = 100.0
    {
        "write": lambda: agent.write(x=None),
        "page": lambda: agent.pull(peer),
        "full transfer": lambda: agent.rebuild(peer),
        "held journal": lambda: agent.store.merge_saved(peer.saved(), ignored=(), now=100.0),
    }[way]()
    for before, is_retained in (100.0, True), (101.0, False):
        agent.store.forget_deletes(before=before)
        assert (agent.records(), agent.store.has_tombstones) == ({}, is_retained)


def test_every_winning_entry_is_reported_with_the_one_that_it_replaced():
    agent, peer, stored = Agent("a"), Agent("z"), []
    agent.store.on_stored = lambda new, old: stored.append((new.key.id, old and old.seq))
    agent.write(x=1, y=None)
    agent.write(x=2)
    agent.receive("b", entry("x", 1))
    assert stored == [("x", None), ("y", None), ("x", 1)]
    peer.wall_ms += 1
    peer.write(x=None)
    agent.rebuild(peer)
    assert ("x", 3) in stored[3:]


def test_store_without_a_journal_collects_no_changes():
    agent, peer = Agent("a"), Agent("z")
    agent.store = store = ExternalStore(ReplicaConfig(), emit=lambda _: None, touch=lambda *_: None)
    peer.write(y=1)
    agent.write(x=1)
    agent.write(x=None)
    agent.purge()
    agent.rebuild(peer)
    assert (store.has_unsaved, store.key_count) == (False, 1)


def test_changes_after_a_restart_are_saved_and_hashes_can_be_reported_again():
    agent = Agent("a")
    agent.write(x=1)
    agent = agent.restarted()
    agent.write(y=1)
    assert agent.store.has_unsaved
    assert agent.records() == {"x": 1, "y": 1}
    hashes = dict(agent.hashes)
    agent.hashes.clear()
    agent.store.unsettle()
    agent.store.settle()
    assert agent.hashes == hashes != {}


# -- limits -------------------------------------------------------------------------------------


def holding(records, tombstones=0, *, writers=1, is_purgeable=True):
    """Return an agent with room for two records and two writers, which has others' entries."""
    agent = Agent("a", external_records_max=2, external_origins_max=2)
    entries = [entry(f"r{n}", 2 + n) for n in range(records)]
    entries += [entry(f"t{n}", 10 + n, None) for n in range(tombstones)]
    agent.receive("w0", *entries, through=99 * is_purgeable)
    for number in range(1, writers):
        agent.receive(f"w{number}", through=1)
    assert (agent.store.key_count, agent.store.writer_count) == (len(entries), writers)
    return agent


KEYS_MAX, WRITERS_MAX = 2 * KEYS_FACTOR, 2 * WRITERS_FACTOR
FULL_OF_GAPS = {"records": 1, "tombstones": KEYS_MAX - 1, "is_purgeable": False}


@pytest.mark.parametrize(
    ("held", "changes", "is_accepted"),
    [
        ({"records": 1, "tombstones": 2}, {"new": 1}, True),
        ({"records": 1}, {"new": 1, "other": 1}, False),
        ({"records": 2}, {"new": 1}, False),
        ({"records": 2}, {"r0": 2, "r1": 2, "new": None}, True),
        ({"records": 2, "tombstones": 1}, {"t0": 1}, False),
        ({"records": 1, "tombstones": KEYS_MAX - 1}, {"new": None}, True),
        (FULL_OF_GAPS, {"new": None}, False),
        (FULL_OF_GAPS, {"r0": None, "t0": 1}, True),
        (FULL_OF_GAPS | {"records": 0}, {"new": None}, True),
        (FULL_OF_GAPS | {"records": 0}, {"new": None, "other": None}, False),
        ({"records": 1, "writers": 2}, {"new": 1}, False),
        ({"records": 1, "writers": WRITERS_MAX - 1}, {"r0": 2, "new": None}, True),
        ({"records": 1, "writers": WRITERS_MAX}, {"r0": None}, False),
    ],
)
def test_write_beyond_a_limit_is_rejected_and_changes_nothing(held, changes, is_accepted):
    agent = holding(**held)
    before = agent.records()
    with nullcontext() if is_accepted else pytest.raises(CatalogFullError):
        agent.write(**changes)
    expected = before | changes if is_accepted else before
    assert agent.records() == {id_: value for id_, value in expected.items() if value}
    assert agent.store.key_count <= KEYS_MAX


def test_known_writer_can_add_records_at_the_limit_on_writers():
    agent = holding(0)
    agent.write(x=1)
    for number in range(1, WRITERS_MAX - 1):
        agent.receive(f"w{number}", through=1)
    agent.write(x=2, y=1)
    assert agent.records() == {"x": 2, "y": 1}


def test_records_can_be_deleted_after_a_merge_has_exceeded_the_limit():
    agent, peer = holding(2), Agent("z")
    peer.write(x=1, y=1)
    agent.rebuild(peer)
    agent.write(x=None)
    assert agent.records() == {"r0": 1, "r1": 1, "y": 1}


@pytest.mark.parametrize(
    ("held", "writer", "changes", "accepted"),
    [
        ({"records": 1, "tombstones": 2}, "z", {"x": 1, "y": 1, "r0": None}, 1),
        ({"records": 1}, "z", {"x": 1, "y": 1}, 1),
        ({"records": 2}, "z", {"x": 1}, 0),
        ({"records": 2}, "z", {"r0": 2, "x": None}, 2),
        ({"records": 0, "tombstones": KEYS_MAX - 1}, "z", {"x": None, "t0": 1, "y": None}, 2),
        ({"records": 0, "writers": WRITERS_MAX - 1}, "z", {"x": 1}, 1),
        ({"records": 0, "writers": WRITERS_MAX}, "z", {"x": 1}, 0),
        ({"records": 0, "writers": WRITERS_MAX}, "w1", {"x": 1}, 1),
    ],
)
def test_page_is_applied_up_to_a_limit_and_the_rest_is_still_wanted(
    held, writer, changes, accepted
):
    agent = holding(**held)
    expected = agent.records() | dict([*changes.items()][:accepted])
    entries = [entry(id_, seq, changes[id_], clock=2) for seq, id_ in enumerate(changes, 2)]
    assert agent.receive(writer, *entries) is bool(accepted)
    assert agent.records() == {id_: value for id_, value in expected.items() if value}
    want = agent.store.want(Summary(True, origin(writer), entries[-1].seq, 0, 0, 0), loose_after=0)
    assert bool(want) is bool(agent.dropped) is (accepted < len(entries))


@pytest.mark.parametrize(
    ("records", "tombstones", "writers", "is_accepted"),
    [
        (2, KEYS_MAX - 2, WRITERS_MAX, True),
        (3, 0, 1, False),
        (2, KEYS_MAX - 1, 1, False),
        (1, 0, WRITERS_MAX + 1, False),
    ],
)
def test_full_transfer_beyond_a_limit_is_abandoned(records, tombstones, writers, is_accepted):
    agent, peer = Agent("a", external_records_max=2, external_origins_max=2), Agent("z")
    peer.write(**{f"k{n}": 1 if n < records else None for n in range(records + tombstones)})
    for number in range(1, writers):
        peer.receive(f"w{number}", through=1)
    agent.rebuild(peer)
    assert (bool(agent.records()), not agent.dropped) == (is_accepted, is_accepted)
    assert agent.store.start_rebuild("other", now=0)


def test_reserved_origin_cannot_write_records():
    agent, forged = Agent("a"), Page(True, CONTENT, 0, 0, 0, 1, False, (entry("x", 1),))
    assert not agent.store.apply(forged, now=0)
    agent.store.start_rebuild("peer", now=0)
    answer = ExternalPage((forged, page("z", entry("y", 1))), None, 0)
    agent.store.apply_external_page("peer", answer, now=0)
    assert (agent.records(), agent.dropped) == ({"y": 1}, ["catalog-malformed"])


# -- anti-entropy -------------------------------------------------------------------------------


def with_a_gap():
    """Return an agent that has `z` through 3, has purged its tombstone 2, and also has 6."""
    agent = Agent("a")
    agent.receive("z", entry("x", 1), entry("gone", 2, None), entry("y", 3))
    agent.receive("z", entry("loose", 6), after=5)
    agent.purge()
    return agent


@pytest.mark.parametrize(
    ("writer", "through", "floor", "loose", "loose_after", "expected"),
    [
        ("z", 4, 3, 0, 9, 3),
        ("z", 4, 4, 0, 0, "rebuild"),
        ("z", 2, 0, 1, 0, None),
        ("z", 3, 0, 0, 0, None),
        ("z", 3, 0, "same", 0, None),
        ("z", 3, 0, 1, 0, 3),
        ("z", 3, 0, 1, 9, 9),
        ("unknown", 1, 0, 0, 0, 0),
        ("unknown", 1, 1, 0, 0, "rebuild"),
        ("unknown", 0, 0, 0, 0, None),
    ],
)
def test_summary_of_a_peer_leads_to_a_request_only_for_what_is_missing(
    writer, through, floor, loose, loose_after, expected
):
    store = with_a_gap().store
    loose = store.summary(origin("z")).loose if loose == "same" else loose
    summary = Summary(True, origin(writer), through, floor, 0, loose)
    want = store.want(summary, loose_after=loose_after)
    assert store.needs_rebuild(summary) is (expected == "rebuild")
    assert (want and want.after) == (None if expected == "rebuild" else expected)


@pytest.mark.parametrize(
    ("writer", "after", "expected"),
    [("z", 1, []), ("z", 2, ["y"]), ("z", 3, ["loose"]), ("z", 6, []), ("unknown", 0, [])],
)
def test_request_gets_no_page_if_it_needs_a_purged_tombstone(writer, after, expected):
    store = with_a_gap().store
    pages = store.pages(Want(True, origin(writer), after, None), 1000)
    assert [one.entries[0].key.id for one in pages] == expected
    assert store.summary(origin("unknown")) is None


@pytest.mark.parametrize(
    ("entries", "after", "through", "is_new"),
    [
        ([entry("x", 1), entry("y", 3)], 0, 3, False),
        ([entry("loose", 6)], 5, 6, False),
        ([], 3, 4, True),
        ([entry("new", 8)], 7, 8, True),
        ([entry("new", 5), entry("loose", 6)], 4, 6, True),
        ([entry("y", 8)], 7, 8, True),
    ],
)
def test_page_is_new_only_if_it_adds_an_entry_or_closes_a_gap(entries, after, through, is_new):
    agent = with_a_gap()
    assert agent.receive("z", *entries, after=after, through=through) is is_new
    assert agent.records().keys() - {"new"} == {"x", "y", "loose"}


def test_late_page_does_not_revive_records_whose_tombstones_were_purged():
    agent, entries = Agent("a"), [entry("x", 1), entry("y", 2)]
    agent.receive("z", *entries)
    agent.write(x=None, y=None)
    agent.purge()
    assert (agent.receive("z", *entries), agent.records()) == (False, {})


def test_only_the_lower_content_hash_fetches_everything_and_only_at_equal_versions():
    agents = [Agent("a"), Agent("b")]
    for seq, agent in enumerate(agents, 1):
        agent.receive("z", entry("x", seq, seq), through=2)
    low, high = sorted(agents, key=lambda agent: agent.store.content_hash)
    summary, expected = high.store.summary(CONTENT), high.records()
    assert low.store.needs_rebuild(summary)
    assert not high.store.needs_rebuild(summary)
    assert not high.store.needs_rebuild(low.store.summary(CONTENT))
    assert low.store.want(summary, loose_after=0) is None
    assert converge(low, high) == expected
    low.receive("y", through=1)
    assert not low.store.needs_rebuild(Summary(True, CONTENT, summary.through, 0, 2**64 - 1, 0))


# -- full transfers -----------------------------------------------------------------------------


def test_transfer_excludes_others_until_it_ends_or_its_peer_is_silent():
    agent, peer = Agent("a"), Agent("z")
    peer.write(x=1, y=1)
    store, whole = agent.store, peer.store.external_page("agent", FROM_ITS_START, 1000)
    assert store.apply_external_page("peer", whole, now=0) is None
    first = peer.store.external_page("agent", store.start_rebuild("peer", now=0), 1)
    assert store.start_rebuild("other", now=TIMEOUT_S - 1) is None
    assert store.apply_external_page("peer", first, now=1)
    assert store.start_rebuild("other", now=TIMEOUT_S) is None
    assert store.start_rebuild("other", now=TIMEOUT_S + 1)
    store.apply_external_page("peer", whole, now=TIMEOUT_S + 1)
    assert agent.records() == {}
    store.apply_external_page("other", whole, now=TIMEOUT_S + 1)
    assert agent.records() == {"x": 1, "y": 1}
    assert store.start_rebuild("peer", now=TIMEOUT_S + 1)


def test_transfer_fills_each_answer_to_its_budget_and_sends_each_record_once():
    peer = Agent("a")
    for writer in "zyx":
        peer.receive(writer, entry(f"{writer}1", 1), entry(f"{writer}2", 2))
    writer_bytes = size_bytes(page("x", entry("x1", 1), entry("x2", 2)))
    for budget_bytes, expected in (
        (0, "x1|x2|y1|y2|z1|z2"),
        (writer_bytes, "x1 x2|y1 y2|z1 z2"),
        (writer_bytes + 1, "x1 x2 y1|y2 z1|z2"),
        (3 * writer_bytes, "x1 x2 y1 y2 z1 z2"),
    ):
        agent, answers = Agent("b"), []
        want = agent.store.start_rebuild("peer", now=0)
        while want and len(answers) < 9:
            answer = peer.store.external_page("agent", want, budget_bytes)
            answers.append(" ".join(one.key.id for part in answer.pages for one in part.entries))
            want = agent.store.apply_external_page("peer", answer, now=0)
        assert ("|".join(answers), agent.records()) == (expected, peer.records())


@pytest.mark.parametrize("way", ["full transfer", "held journal"])
def test_merge_keeps_what_one_side_has_not_seen_and_drops_what_it_has_deleted(way):
    agent, peer = Agent("a"), Agent("z")
    peer.write(kept=1, deleted_there=1, changed=1, deleted_here=1)
    agent.pull(peer)
    agent.write(deleted_here=None, new_here=1)
    peer.write(changed=2, new_there=1, deleted_there=None)
    agent.purge()
    peer.purge()
    agent.records()
    if way == "full transfer":
        agent.rebuild(peer)
    else:
        agent.store.merge_saved(peer.saved(), ignored=(), now=0)
    assert agent.records() == {"kept": 1, "changed": 2, "new_here": 1, "new_there": 1}
    # A third agent must still learn that it has missed purged tombstones.
    assert {(one.node_id, one.through, one.floor) for one in agent.store.versions()} == {
        ("a", 2, 1),
        ("z", 7, 7),
    }


def test_merge_keeps_the_local_floor_and_drops_a_record_that_was_the_last_one_seen():
    agent, peer = Agent("a"), Agent("b")
    for one in agent, peer:
        one.receive("z", entry("x", 1, None), entry("y", 2), entry("last", 3))
    agent.write(last=None)
    agent.purge()
    agent.rebuild(peer)
    assert (agent.records(), agent.store.summary(origin("z")).floor) == ({"y": 1}, 1)


def test_merge_saves_only_the_records_that_it_has_changed():
    agent, peer = Agent("a"), Agent("z")
    peer.write(same=1, changed=1)
    agent.pull(peer)
    agent.saved()
    peer.write(changed=2)
    agent.rebuild(peer)
    assert [*agent.store.take_unsaved().rows] == [key("changed")]


def test_merge_leaves_ignored_keys_as_they_are():
    agent, held = Agent("a"), Agent("z")
    agent.write(changed=1, deleted=1)
    held.pull(agent)
    held.write(changed=2, added=2, deleted=None, other=2)
    agent.store.merge_saved(held.saved(), ignored=map(key, ["changed", "added"]), now=0)
    assert agent.records() == {"changed": 1, "other": 2}


IDS = ["early1", "own1", "own2", "late1", "late2"]
"""The records of three writers, in the order in which the peer `m` sends them."""


def outdated_agent_and_peer():
    agent, peer = Agent("a"), Agent("m")
    peer.receive("b", entry("early1", 1), entry("gone", 2))
    peer.write(own1=1, own2=1)
    peer.receive("z", entry("late1", 1), entry("late2", 2))
    agent.pull(peer)
    peer.write(gone=None)
    peer.purge()
    return agent, peer


@pytest.mark.parametrize(
    ("event", "id_"),
    [*product(["update", "delete", "run ahead", "purge"], ["early1", "own1", "late2"])],
)
def test_change_between_two_pages_of_a_transfer_is_neither_lost_nor_undone(event, id_):
    for at_page in range(1, len(IDS)):
        agent, peer = outdated_agent_and_peer()
        value = None if event in ("delete", "purge") else 2

        def change(number, at_page=at_page, agent=agent, peer=peer, value=value):
            if number == at_page:
                peer.wall_ms = FAR_AHEAD_MS if event == "run ahead" else peer.wall_ms
                peer.write(**{id_: value})
                agent.write(during=1)
                if event == "purge":
                    peer.purge()

        agent.rebuild(peer, change)
        assert "gone" not in agent.shown
        assert event != "purge" or id_ not in agent.shown
        expected = dict.fromkeys([*IDS, "during"], 1) | {id_: value}
        # A write must replace every record that the agent has received, whatever its timestamp.
        if value and id_ in agent.shown and agent.shown[id_].output == "2":
            agent.write(**{id_: 3})
            expected[id_] = 3
        assert converge(agent, peer) == {k: v for k, v in expected.items() if v}, at_page


@pytest.mark.parametrize("limit", ["tombstones_max", "external_records_max"])
@pytest.mark.parametrize(("count", "is_postponed"), [(6, True), (7, False)])
def test_transfer_postpones_a_purge_up_to_a_bound(limit, count, is_postponed):
    agent, peer = Agent("a"), Agent("z", **{limit: 4})
    peer.receive("b", entry("r0", 1), entry("kept", 2))

    def delete(number):
        if number == 1:
            peer.write(**{f"r{n}": None for n in range(count)})
            peer.store.forget_deletes(before=1.0)

    agent.rebuild(peer, delete)
    assert (agent.records(), peer.store.has_tombstones) == ({"kept": 1}, is_postponed)


def test_transfer_starts_again_if_the_sender_learns_of_a_purged_deletion_from_a_third_agent():
    agent, peer, third = Agent("a"), Agent("m"), Agent("z")
    peer.write(x=1, y=1)
    third.pull(peer)
    third.write(x=None)
    third.purge()
    agent.rebuild(peer, lambda number: number == 1 and peer.pull(third))
    assert agent.records() == {"y": 1}


def test_transfer_starts_again_if_the_peer_purges_the_tombstone_of_a_received_record():
    agent, peer = Agent("a"), Agent("z")
    peer.write(x=1, y=1, z=1)

    def purge(number):
        if number == 1:
            peer.write(x=None)
            peer.purge()

    agent.rebuild(peer, purge)
    assert agent.records() == {"y": 1, "z": 1}


@pytest.mark.parametrize("has_written", [False, True])
def test_agent_that_leaves_a_cluster_keeps_only_its_own_writes_and_ends_its_transfer(has_written):
    agent, peer = Agent("a"), Agent("z")
    peer.write(foreign=1, deleted=None)
    agent.pull(peer)
    if has_written:
        agent.write(purged=None)
        agent.purge()
        agent.write(own=1)
    agent.saved()
    agent.receive("y", entry("unsaved", 1))
    answer = peer.store.external_page("agent", agent.store.start_rebuild("peer", now=0), 1000)
    agent.store.discard_others(agent.origin)
    agent.disk = Transaction()
    agent.store.apply_external_page("peer", answer, now=0)
    assert agent.records() == ({"own": 1} if has_written else {})
    assert [(one.through, one.floor) for one in agent.store.versions()] == [(2, 1)] * has_written
