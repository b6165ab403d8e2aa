"""When an agent gives up its node name or ID, and when it takes them back."""

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Contested
from svcmesh.catalog.replica.name_conflict import NameConflictTracker

CONFIG = ReplicaConfig(contest_doubt_s=2.0, contest_s=15.0)
TAKEN = Contested("id", "holder")


@pytest.fixture
def tracker():
    return NameConflictTracker(CONFIG, name="own-name", node_id=NodeId("own-id"))


def report(tracker, *times, message=TAKEN):
    return [tracker.handle_conflict(message, "reporter", now=now) for now in times]


@pytest.mark.parametrize(
    ("what", "holder", "is_conflict"),
    [
        ("name", "own-id", False),
        ("name", "other-id", True),
        ("id", "own-name", False),
        ("id", "other-name", True),
    ],
)
def test_report_that_names_this_agent_as_the_holder_is_ignored(tracker, what, holder, is_conflict):
    report(tracker, 100, 105, message=Contested(what, holder))
    assert tracker.is_lost is is_conflict


def test_agent_yields_once_in_each_conflict_and_only_after_repeated_reports(tracker):
    for start in (100, 200):
        times = [start + elapsed_s for elapsed_s in (0, 1, 2, 3)]
        assert report(tracker, *times) == [False, False, True, False]
        assert not tracker.handle_timer(now=start + 17)
        assert tracker.is_lost
        assert tracker.handle_timer(now=start + 18)
        assert (tracker.is_lost, tracker.deadline_at) == (False, None)


def test_single_report_expires_and_does_not_count_toward_a_later_conflict(tracker):
    report(tracker, 100)
    assert not tracker.handle_timer(now=115)
    assert report(tracker, 116) == [False]


@pytest.mark.parametrize("name", ["reporter", "holder", "bystander"])
@pytest.mark.parametrize(
    ("event", "decisive"), [("handle_answer", "reporter"), ("handle_death", "holder")]
)
def test_conflict_ends_early_if_the_reporter_replies_or_the_holder_fails(
    tracker, event, decisive, name
):
    report(tracker, 100, 102)
    getattr(tracker, event)(name, now=103)
    assert tracker.handle_timer(now=103) is (name == decisive)
    tracker.handle_timer(now=200)
    getattr(tracker, event)(name, now=201)
    assert tracker.deadline_at is None


@pytest.mark.parametrize(
    ("accepting", "age_s", "failed", "is_lost"),
    [("a", 50, "", False), ("a", 60, "", True), ("a", 0, "a", True), ("reporter", 0, "", True)],
)
def test_agent_yields_only_if_most_peers_reject_it(tracker, accepting, age_s, failed, is_lost):
    tracker.handle_answer(accepting, now=100 - age_s)
    tracker.handle_death(failed, now=100)
    assert report(tracker, 100, 102) == [False, is_lost]


def test_agent_in_a_large_pool_yields_before_all_peers_have_rejected_it(tracker):
    for number in range(100):
        tracker.handle_answer(f"peer{number}", now=99)
    yields = [tracker.handle_conflict(TAKEN, f"peer{n}", now=100 + n) for n in range(5)]
    assert yields == [False, False, False, False, True]
