"""The messages of one writer, without the anti-entropy that would hide a missing broadcast."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.broadcast import RELAYED_BYTES_MAX, RUMORS_MAX, BroadcastMode
from svcmesh.catalog.replica.budget import limits, pacing, urgent
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.external.space import ExternalSpace
from svcmesh.catalog.replica.messages import Pages
from tests.svcmesh.catalog.replica.budget.test_write_budget import CRITICAL, check_of
from tests.svcmesh.catalog.replica.rows import service

STEP_S = 0.02
WRITER, OTHER = Origin("writer", 1), Origin("other", 1)


class Writer:
    def __init__(self):
        self.space, self.now, self.clock = ExternalSpace(), 0.0, 0
        log = self.space.log(WRITER)
        self.out = pacing.PacedLog(ReplicaConfig(), lambda: log, is_external=True, now=self.now)

    def write(self, *bodies, origin=WRITER, deletes=False):
        log = self.space.log(origin)
        for body in bodies:
            self.clock += 1
            content = (None, None) if deletes else (encode_body(body), body)
            entry = Entry(body_key(body, node="db"), log.through + 1, *content, self.clock)
            old = self.space.put(log, entry)
            log.advance(0, entry.seq)
            if origin == WRITER:
                self.out.note_write(entry, old, now=self.now)

    def run(self, seconds=STEP_S):
        """Return the messages that are sent in this time."""
        sent = []
        for _ in range(round(seconds / STEP_S)):
            sent += self.out.take(BroadcastMode.DIRECT, now=self.now)[0]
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
    """A writer with a budget of about one page a second, and without a burst."""
    monkeypatch.setattr(limits, "BURST_BYTES", 0)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1000)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)
    monkeypatch.setattr(limits, "EXEMPT_BURST_KIB", 5)
    monkeypatch.setattr(urgent, "URGENT_BURST", 3)
    return Writer()


def test_large_backlog_is_spread_over_a_fixed_time_although_a_loop_rewrites_it(writer, monkeypatch):
    monkeypatch.setattr(limits, "BURST_BYTES", 5000)
    writer.write(*pages_of_services(100))
    writer.run(0.1)
    writer.write(*pages_of_services(100, port=2))
    writer.run(limits.BACKLOG_S_MAX - 3)
    assert writer.out.sent_through == 0
    writer.run(4)
    assert writer.out.sent_through == 100


@pytest.mark.parametrize(("records_max", "is_exempt"), [(17, True), (10, False)])
def test_new_write_takes_only_a_small_backlog_with_it(writer, monkeypatch, records_max, is_exempt):
    monkeypatch.setattr(pacing, "EXEMPT_RECORDS_MAX", records_max)
    writer.write(*pages_of_services(20))
    writer.run(4.2)
    writer.write(service("0", 2))
    assert ("0" in writer.sent_ids(pacing.TICK_S + STEP_S)) == is_exempt


def test_stopping_writer_sends_without_a_pause_but_in_bounded_steps(writer):
    writer.write(*pages_of_services(6 * RUMORS_MAX))
    writer.run(0.12)
    writer.out.is_limited = False
    assert len(writer.run()) == 4 * RUMORS_MAX
    writer.run()
    assert not writer.out.has_unsent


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


def test_withdrawal_overtakes_twice_unless_it_was_sent_or_another_agent_replaced_it(writer):
    sent, replaced, waiting = (check_of(name, CRITICAL) for name in "abc")
    writer.write(sent, *pages_of_services(20), replaced, waiting)
    writer.write(replace(replaced, output="other"), origin=OTHER)
    checks = [id_ for id_ in writer.sent_ids(2) if id_.startswith("service:")]
    assert checks == [sent.id, waiting.id, waiting.id]


def test_record_that_is_too_large_to_relay_is_only_announced(writer):
    large = replace(check_of("a", CRITICAL), notes="x" * RELAYED_BYTES_MAX)
    writer.write(*pages_of_services(10), large)
    assert large.id not in writer.sent_ids(2)
    *_, notice, announcement = writer.run(limits.BACKLOG_S_MAX)
    assert notice.pages[0].delay.sent_through == announcement.summaries[0].through == 11


def test_writer_that_waits_for_its_budget_sends_a_notice_about_twice_a_second(writer):
    writer.write(service("large", padding_bytes=20_000))
    writer.run()
    writer.write(*pages_of_services(10))
    notices = [one.pages[0] for one in writer.run(3)]
    assert 5 <= len(notices) <= 6
    assert {(page.entries, page.delay.sent_through) for page in notices} == {((), 1)}


def test_check_precedes_its_instance_in_the_middle_of_a_long_backlog(writer):
    writer.write(*pages_of_services(3 * RUMORS_MAX), check_of("50"))
    sent = writer.sent_ids(2 * limits.BACKLOG_S_MAX)
    assert sent.index("service:50") == sent.index("50") - 1


def test_checks_are_forgotten_once_they_are_packed():
    writer = Writer()
    writer.write(check_of("0"))
    writer.run()
    writer.write(*pages_of_services(3), check_of("0", output="new"))
    assert writer.sent_ids() == ["0", "1", "2", "service:0"]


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


def test_occasional_write_of_one_record_is_not_treated_as_a_loop(writer):
    for port in range(2 * limits.HOT_WRITES):
        writer.write(service("app", port, padding_bytes=20_000))
        writer.run()
        assert not writer.out.has_unsent
        writer.now += limits.HOT_PAUSE_S
