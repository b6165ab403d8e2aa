"""The saved index covers only entries of the current log that are on disk."""

import pytest

from svcmesh.raft.durability import Durability


def begin(durability, first=None, last=None):
    return durability.begin(first_index=first, last_index=last)


def test_actions_wait_for_the_saves_that_were_pending_and_for_no_others():
    durability, done = Durability(0), []
    durability.when_saved(done.append, now=1.0)
    first, second = begin(durability, 1, 2), begin(durability)
    durability.when_saved(done.append, now=2.0)
    begin(durability, 3, 3)
    durability.complete(first, now=3.0)
    assert (done, durability.saved_index) == ([1.0], 2)
    durability.complete(second, now=4.0)
    assert (done, durability.saved_index) == ([1.0, 4.0], 2)


@pytest.mark.parametrize(
    ("first", "at_once", "after_earlier_saves"), [(2, 1, 1), (5, 3, 4), (7, 3, 6)]
)
def test_replaced_entries_no_longer_count_as_saved(first, at_once, after_earlier_saves):
    durability = Durability(3)
    begin(durability, 4, 5)
    begin(durability)
    earlier, latest = begin(durability, 6, 6), begin(durability, first, 8)
    assert durability.saved_index == at_once
    durability.complete(earlier - 1, now=0.0)
    assert durability.saved_index == min(after_earlier_saves, 5)
    durability.complete(earlier, now=0.0)
    assert durability.saved_index == after_earlier_saves
    durability.complete(latest, now=0.0)
    assert durability.saved_index == 8


def test_entries_from_before_a_snapshot_replaced_the_log_never_count_as_saved():
    durability = Durability(0)
    token = begin(durability, 1, 9)
    durability.reset(5)
    durability.complete(token, now=0.0)
    assert durability.saved_index == 5
