"""A writer's reports about its delays, and their effect on a receiver."""

from svcmesh.catalog.replica.budget import busiest
from svcmesh.catalog.replica.budget.delayed_logs import DELAY_VALID_S, DelayedLogs
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.messages import Busiest, Delay, Page, Summaries, Summary
from tests.svcmesh.catalog.replica.rows import node_record

ORIGIN = Origin("writer", 1)
AHEAD = Summary(False, ORIGIN, 9, 0, 1, 0)


def page(number, sent_through):
    return Page(False, ORIGIN, 0, 0, 0, 0, False, (), delay=Delay(number, sent_through))


def test_delay_excuses_only_unsent_writes_and_expires_despite_duplicates():
    logs = DelayedLogs()
    assert [logs.note(page(2, 5), now=0), logs.note(page(1, 3), now=0)] == [True, True]
    assert [logs.is_caught_up(AHEAD, through, now=1) for through in (4, 5)] == [False, True]
    assert not logs.note(page(2, 5), now=1)
    assert [logs.as_broadcast(AHEAD, now=now).through for now in (1, DELAY_VALID_S)] == [5, 9]


def test_only_the_announcement_of_the_writer_counts_as_a_broadcast():
    logs = DelayedLogs()
    logs.note(page(1, 5), now=0)
    for sender, buckets, sent in ("server", (), 5), ("writer", (1,), 5), ("writer", (), 9):
        logs.note_announced(sender, Summaries(buckets, (AHEAD,), is_answer=False))
        assert logs.as_broadcast(AHEAD, now=0).through == sent


def test_report_names_another_node_only_if_that_is_written_far_more(monkeypatch):
    monkeypatch.setattr(busiest, "SAMPLE_MIN", 5)
    tracker, reports = busiest.BusiestTracker(), []
    for step, nodes in enumerate(["aab", "", "", "bbbaa", "bbbbbba", "cccc"]):
        now = step * busiest.SUSTAINED_S / 2
        for node in nodes:
            entry = Entry(RecordKey(node, "n", ""), 1, b"", node_record(node))
            tracker.note_write(entry, None, now=now)
        reports.append(tracker.take_report(has_bytes=False, now=now))
    assert reports == [None, None, *(Busiest(node=node) for node in "aabb")]
