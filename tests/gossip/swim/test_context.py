"""Tombstones and the time of the last contact."""

from gossip.swim.context import LastContact, Tombstones
from gossip.swim.table import MemberEntry
from gossip.types import MemberState
from tests.gossip.machines import name, node


def tombstones_of(count, size_max):
    """Return the tombstones of m1, m2 and so on, each of which died at its number."""
    tombstones = Tombstones(size_max=size_max)
    for number in range(1, count + 1):
        entry = MemberEntry.adopted(node(number), now=number)
        entry.state = MemberState.DEAD
        tombstones.add(entry)
    return tombstones


def kept(tombstones):
    return [number for number in range(1, 9) if tombstones.get(name(number))]


def test_oldest_tombstone_is_evicted_only_above_the_limit():
    assert kept(tombstones_of(3, size_max=3)) == [1, 2, 3]
    assert kept(tombstones_of(5, size_max=3)) == [3, 4, 5]


def test_purge_removes_exactly_the_earlier_tombstones():
    tombstones = tombstones_of(4, size_max=9)
    tombstones.forget_before(3)
    assert kept(tombstones) == [3, 4]
    tombstones.forget_before(9)
    assert kept(tombstones) == []


def test_silence_of_exactly_three_probe_intervals_is_not_isolation():
    assert LastContact(2.0, now=10.0).record_message(16.0) == 0
