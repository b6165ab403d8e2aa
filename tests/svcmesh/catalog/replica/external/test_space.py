"""Conflict resolution between entries with the same key, and tombstone retention."""

from itertools import permutations
from math import inf

import pytest

from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.external.space import ExternalSpace
from tests.svcmesh.catalog.replica.external.stores import entry, key, origin


def totals(space):
    return len(space), space.tombstones, space.size_bytes, space.content_hash


def test_highest_clock_then_writer_then_sequence_wins_in_any_order():
    writes = [
        ("z", entry("x", 9, None, clock=1)),
        ("a", entry("x", 8, 22, clock=2)),
        ("b", entry("x", 1, None, clock=2)),
        ("b", entry("x", 2, 4, clock=2)),
    ]
    alone = ExternalSpace()
    assert alone.extend(alone.log(origin("b")), [writes[-1][1]])
    for order in permutations(writes):
        space = ExternalSpace()
        for writer, one in order:
            space.put(space.log(origin(writer)), one)
        assert space.winner(key("x")) == (writes[-1][1], origin("b"))
        assert totals(space) == totals(alone)


def test_entry_is_not_stored_twice_or_under_a_sequence_number_that_is_in_use():
    space = ExternalSpace()
    log = space.log(origin("a"))
    assert space.put(log, entry("x", 1)) is None
    for one in entry("x", 1, 2), entry("y", 1):
        assert space.put(log, one) is one
    assert not space.extend(log, [entry("x", 2)])
    assert [*space.winners()] == [entry("x", 1)]


def test_removal_leaves_no_trace_and_its_row_can_be_used_by_another_writer():
    space, entries = ExternalSpace(), [entry("x", 1), entry("y", 2, None)]
    assert space.extend(space.log(origin("a")), entries)
    assert [space.has_tombstone(key(id_)) for id_ in "xyz"] == [False, True, False]
    for id_ in "xyz":
        space.remove(key(id_))
    assert totals(space) == (0, 0, 0, 0)
    space.put(space.log(origin("b")), entry("z", 1))
    assert (space.stamp(key("z")), space.stamp(key("x"))) == ((1, "b"), None)


def test_record_of_a_later_release_is_not_a_tombstone():
    space, known = ExternalSpace(), entry("x", 1)
    unknown = Entry(known.key._replace(kind="later"), 1, b"raw", None, 1)
    space.put(space.log(origin("a")), unknown)
    assert not space.has_tombstone(unknown.key)


def test_replacing_an_entry_after_a_gap_changes_the_hash_of_its_writer():
    space = ExternalSpace()
    space.put(space.log(origin("a")), entry("x", 5))
    space.put(space.log(origin("b")), entry("x", 1, clock=2))
    assert origin("a") in space.unsettled


def test_version_omits_writers_of_which_nothing_is_complete():
    space = ExternalSpace()
    space.log(origin("a"))
    space.log(origin("b")).advance(0, 2)
    assert space.version == {origin("b"): 2}


@pytest.mark.parametrize(
    ("keep_max", "total_max", "expected"),
    [
        (8, 11, [8, 2, 1]),
        (4, 11, [4, 2, 1]),
        (4, 7, [4, 2, 1]),
        (4, 6, [3, 2, 1]),
        (8, 3, [1, 1, 1]),
    ],
)
def test_writers_with_the_most_tombstones_lose_them_first(keep_max, total_max, expected):
    space = ExternalSpace()
    for writer, count in ("a", 8), ("b", 2), ("c", 1):
        log = space.log(origin(writer))
        space.extend(log, [entry(f"{writer}{seq}", seq, None) for seq in range(1, count + 1)])
        log.advance(0, count)
    purged = space.forget_deletes(before=-inf, keep_max=keep_max, total_max=total_max)
    assert [log.tombstones for log in space.logs.values()] == expected
    assert space.tombstones == sum(expected) == 11 - len(purged)
