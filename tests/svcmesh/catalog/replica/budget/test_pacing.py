"""The messages of one writer, without the anti-entropy that would hide a missing broadcast."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.budget import limits, pacing
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.external.space import ExternalSpace
from svcmesh.catalog.replica.messages import Pages, Summaries
from svcmesh.catalog.replica.sending.broadcast import RELAYED_BYTES_MAX, RUMORS_MAX, BroadcastMode
from tests.svcmesh.catalog.replica.budget.helpers import CRITICAL, check_of
from tests.svcmesh.catalog.replica.rows import service

STEP_S = 0.02
WRITER = Origin("writer", 1)


class Writer:
    def __init__(self):
        self.space, self.now, self.clock = ExternalSpace(), 0.0, 0
        self.mode = BroadcastMode.DIRECT
        log = self.space.log(WRITER)
        self.out = pacing.PacedLog(ReplicaConfig(), lambda: log, is_external=True, now=self.now)

    def write(self, *bodies, deletes=False):
        log = self.space.log(WRITER)
        for body in bodies:
            self.clock += 1
            content = (None, None) if deletes else (encode_body(body), body)
            entry = Entry(body_key(body, node="db"), log.through + 1, *content, self.clock)
            old = self.space.put(log, entry)
            log.advance(0, entry.seq)
            self.out.note_write(entry, old, now=self.now)

    def run(self, seconds=STEP_S):
        """Return the messages that are sent in this time."""
        sent = []
        for _ in range(round(seconds / STEP_S)):
            sent += self.out.take(self.mode, now=self.now)[0]
            self.now += STEP_S
        return sent

    def sent_ids(self, seconds=STEP_S):
        pages = [one.pages[0] for one in self.run(seconds) if isinstance(one, Pages)]
        return [entry.key.id for page in pages for entry in page.entries]


def pages_of_services(count, port=1):
    """Return instances that need a page each."""
    return [service(str(number), port, padding_bytes=900) for number in range(count)]


@pytest.fixture
def writer(monkeypatch):
    """A writer that has used up its bytes, and has just sent a batch of one record."""
    monkeypatch.setattr(limits, "BURST_BYTES", 0)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)
    writer = Writer()
    writer.write(service("first"))
    assert writer.sent_ids() == ["first"]
    return writer


def test_batch_waits_for_its_tick_and_then_leaves_whole_and_in_order(writer):
    records = [*pages_of_services(3 * RUMORS_MAX), check_of("50", CRITICAL)]
    writer.write(*records)
    writer.write(service("first"), deletes=True)
    assert writer.run(pacing.TICK_S - STEP_S) == []
    assert writer.sent_ids(5 * STEP_S) == [*(one.id for one in records), "first"]


def test_delay_leaves_the_rest_of_a_long_batch_to_be_fetched(writer):
    writer.write(*pages_of_services(2 * RUMORS_MAX))
    assert {one.pages[0].delay.sent_through for one in writer.run(1)} == {1 + 2 * RUMORS_MAX}


def test_write_after_a_pause_is_not_delayed_but_keeps_the_delay_of_the_reports_current(writer):
    writer.run(2 * pacing.DELAYED_S)
    writer.write(service("second"))
    assert [one.pages[0].delay.sent_through for one in writer.run()] == [2]
    assert not writer.out.is_delayed(now=writer.now)


def test_batch_that_waited_has_a_delay_although_it_belongs_to_no_loop(monkeypatch):
    monkeypatch.setattr(limits, "BURST_BROADCASTS", 0)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)
    writer = Writer()
    writer.write(service("first"))
    writer.run()
    writer.write(service("second"))
    assert [one.pages[0].delay.sent_through for one in writer.run(1)] == [2]


@pytest.mark.parametrize(
    ("pages", "passes", "mode", "is_stopping", "is_announced"),
    [
        (3 * RUMORS_MAX, 2, BroadcastMode.DIRECT, False, True),
        (RUMORS_MAX, 2, BroadcastMode.DIRECT, False, False),
        (3 * RUMORS_MAX, 1, BroadcastMode.DIRECT, False, False),
        (3 * RUMORS_MAX, 2, BroadcastMode.TREE, False, False),
        (3 * RUMORS_MAX, 2, BroadcastMode.DIRECT, True, False),
    ],
)
def test_only_a_long_direct_batch_that_rewrites_the_log_is_announced_instead_of_sent(
    monkeypatch, pages, passes, mode, is_stopping, is_announced
):
    monkeypatch.setattr(limits, "BURST_BYTES", 1000)
    writer = Writer()
    writer.mode, writer.out.is_limited = mode, not is_stopping
    writer.write(*pages_of_services(pages) * passes)
    kinds = [type(one) for one in writer.run(1)]
    assert kinds == ([Pages, Summaries] if is_announced else [Pages] * pages)


def test_stopping_writer_sends_without_a_pause_but_in_bounded_steps(writer):
    writer.write(*pages_of_services(2 * RUMORS_MAX))
    writer.out.is_limited = False
    assert [len(writer.run()) for _ in range(3)] == [RUMORS_MAX, RUMORS_MAX, 0]


def test_burst_is_sent_once_and_not_marked_as_delayed():
    writer = Writer()
    writer.write(*pages_of_services(3 * RUMORS_MAX))
    assert [one.pages[0].delay for one in writer.run(3 * STEP_S)] == [None] * 3 * RUMORS_MAX
    assert not writer.out.has_unsent


def test_backlog_is_discarded_when_there_are_no_peers(writer):
    writer.write(*pages_of_services(2 * RUMORS_MAX))
    writer.run()
    writer.out.skip(now=writer.now)
    assert not writer.out.has_unsent
    writer.write(service("new"))
    assert set(writer.sent_ids(3)) == {"new"}


def test_record_that_is_too_large_to_relay_is_only_announced(writer):
    large = replace(check_of("a", CRITICAL), notes="x" * RELAYED_BYTES_MAX)
    writer.write(*pages_of_services(10), large)
    *pages, notice, announcement = writer.run(1)
    assert len(pages) == 10
    assert notice.pages[0].delay.sent_through == announcement.summaries[0].through == 12


def test_burst_does_not_shrink_during_a_removal_but_only_after_a_pause(monkeypatch):
    monkeypatch.setattr(limits, "BURST_BROADCASTS", 0)
    writer, instances = Writer(), [service(str(number)) for number in range(20)]
    writer.write(*instances)
    for instance in instances:
        writer.write(instance, deletes=True)
        writer.run()
    assert not writer.out.is_delayed(now=writer.now)
    writer.run(10)
    for port in range(limits.HOT_WRITES):
        writer.write(service("app", port))
        writer.run()
    assert writer.out.is_delayed(now=writer.now)


@pytest.mark.parametrize(("pause_s", "is_hot"), [(1, True), (limits.HOT_PAUSE_S, False)])
def test_only_a_record_that_is_written_without_a_pause_gets_the_small_burst(
    monkeypatch, pause_s, is_hot
):
    monkeypatch.setattr(limits, "HOT_BURST_BROADCASTS", 0)
    writer = Writer()
    for _ in range(limits.HOT_WRITES):
        writer.now += pause_s
        for port in 1, 2:
            writer.write(service("app", port))
            writer.run()
    assert writer.out.has_unsent == is_hot
