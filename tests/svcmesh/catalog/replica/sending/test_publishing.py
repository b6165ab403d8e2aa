"""How local writes are numbered, limited and batched."""

from math import inf
from random import Random

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus, Kind, NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError, RecordTooLargeError
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.node_records import NodeRecordStore
from svcmesh.catalog.replica.sending.broadcast import RUMORS_MAX, BroadcastMode
from svcmesh.catalog.replica.sending.long_outputs import LongOutputs
from svcmesh.catalog.replica.sending.publishing import Publisher
from tests.svcmesh.catalog.replica.rows import check, service

NODE = NodeId("node")
FAILED = check("c", HealthStatus.CRITICAL, "x" * 2000)
EXTERNAL_KEY = RecordKey("db", Kind.SERVICE, "a")


class Writer(Publisher):
    """A publisher with its own store, and one peer."""

    def __init__(self, **settings):
        config = ReplicaConfig(**settings)
        self.state = ReplicaState(
            config,
            node_id=NODE,
            is_bound=lambda _: True,
            has_failed=lambda _: False,
            emit=lambda _: None,
            own_store=NodeRecordStore,
        )
        outputs = LongOutputs(config, peer_count=lambda: 1, now=0.0, rng=Random(1))
        super().__init__(config, self.state, outputs, node_id=NODE, epoch=1, now=0.0)

    def sent(self, *, hides_own=False, mode=BroadcastMode.TREE, now=0.0):
        """Flush, and return the entries that are broadcast."""
        messages = self.flush(mode, hides_own=hides_own, now=now)
        return [entry for one in messages for page in one.pages for entry in page.entries]

    def sent_bodies(self, **arguments):
        return [entry.body for entry in self.sent(**arguments)]

    def put_db(self, *bodies):
        self.put_external([("DB", body) for body in bodies], now=0.0, wall_ms=1)

    def receive_db(self, body, *, seq, clock):
        entry = Entry(body_key(body, node="db"), seq, encode_body(body), body, clock)
        page = Page(True, Origin(NodeId("peer"), 1), 0, 0, 0, seq, False, (entry,))
        self.state.apply([page], now=0.0)


WRITES = {
    "own": lambda writer, body: writer.put_own(body, now=0.0),
    "external": lambda writer, body: writer.put_db(body),
    "timestamped": lambda writer, body: writer.write_external_at(EXTERNAL_KEY, body, 5, now=0.0),
}


@pytest.mark.parametrize("write", WRITES)
def test_record_of_the_maximum_size_is_broadcast_at_once_and_a_larger_one_is_rejected(write):
    largest = service("a", padding_bytes=100)
    writer = Writer(record_bytes_max=len(encode_body(largest)))
    with pytest.raises(RecordTooLargeError):
        WRITES[write](writer, service("a", padding_bytes=101))
    assert writer.deadline_at == inf
    WRITES[write](writer, largest)
    assert writer.deadline_at == 0.0
    assert writer.sent_bodies() == [largest]
    assert writer.deadline_at == inf


def test_external_node_name_is_limited_like_a_record():
    writer = Writer(record_bytes_max=100)
    with pytest.raises(RecordTooLargeError):
        writer.put_external([("db", service("a")), ("n" * 101, service("a"))], now=0.0, wall_ms=1)
    assert not writer.sent()


@pytest.mark.parametrize("length", [100, 101])
def test_key_that_no_record_can_have_gets_no_tombstone(length):
    for node, record_id in (("n" * length, "c"), ("db", "c" * length)):
        writer = Writer(record_bytes_max=100)
        writer.delete_external(node, Kind.CHECK, record_id, now=0.0, wall_ms=1)
        assert writer.sent_bodies() == ([None] if length == 100 else [])


def test_external_node_names_ignore_case():
    writer = Writer()
    writer.put_db(FAILED)
    writer.delete_external("Db", Kind.CHECK, "c", now=0.0, wall_ms=1)
    assert [(entry.key.node, entry.body) for entry in writer.sent()] == [("db", None)]


def test_tombstone_can_be_written_with_a_given_timestamp():
    writer = Writer()
    writer.write_external_at(EXTERNAL_KEY, None, 5, now=0.0)
    tombstone = writer.state.external.winner(EXTERNAL_KEY)
    assert (tombstone.raw, tombstone.clock) == (None, 5)


def test_local_write_wins_over_a_page_that_has_just_arrived_from_a_peer_whose_clock_is_ahead():
    writer = Writer()
    for seq in (1, 2):
        writer.receive_db(service("a", 1), seq=seq, clock=seq * 2**60)
        writer.put_db(service("a", 2))
        assert writer.state.external.winner(EXTERNAL_KEY).body == service("a", 2)


def test_new_record_is_rejected_at_the_limit():
    writer = Writer(records_per_origin_max=1)
    writer.put_own(service("a"), now=0.0)
    with pytest.raises(CatalogFullError):
        writer.put_own(service("b"), now=0.0)
    writer.put_own(service("a", 2), now=0.0)
    assert writer.sent_bodies() == [service("a", 2)]
    writer.delete_own(Kind.SERVICE, "a", now=0.0)
    writer.put_own(service("b"), now=0.0)
    with pytest.raises(CatalogFullError):
        writer.put_own(service("a"), now=0.0)
    assert writer.sent_bodies() == [None, service("b")]


def test_write_that_changes_nothing_is_not_broadcast():
    writer = Writer()
    for name in "ab":
        writer.put_own(service(name), now=0.0)
    writer.delete_own(Kind.SERVICE, "b", now=0.0)
    writer.sent()
    writer.put_own(service("a"), now=0.0)
    for name in ("b", "unknown"):
        writer.delete_own(Kind.SERVICE, name, now=0.0)
    writer.put_db()
    assert writer.deadline_at == inf


def test_new_epoch_republishes_the_live_records_and_numbers_later_writes_after_them():
    writer = Writer()
    for name in "abc":
        writer.put_own(service(name), now=0.0)
    writer.delete_own(Kind.SERVICE, "a", now=0.0)
    writer.put_db(service("x"))
    writer.sent()
    writer.start_epoch(7, now=0.0)
    writer.put_own(service("d"), now=0.0)
    writer.put_db(service("y"))
    writer.seal_republication()
    log = writer.state.own_log
    assert (log.origin.epoch, log.base, log.through) == (7, 2, 3)
    assert [f"{entry.key.id}{entry.seq}" for entry in writer.sent()] == ["b1", "c2", "d3", "y1"]


def test_initial_set_consists_of_the_records_that_were_written_before_it_was_sealed():
    writer = Writer()
    for name in "abc":
        writer.put_own(service(name), now=0.0)
        if name != "a":
            writer.seal_republication()
    assert writer.state.own_log.base == 2


def test_writes_that_follow_a_broadcast_wait_for_the_flush_delay():
    writer = Writer(flush_delay_s=1.0)
    writer.sent(now=10.0)
    writer.put_own(service("a"), now=10.5)
    assert writer.flush_at == 11.0
    writer.put_own(service("b"), now=11.5)
    assert writer.flush_at == 11.0
    writer.sent(now=11.5)
    writer.put_own(service("c"), now=20.0)
    assert writer.flush_at == 20.0


def test_backlog_is_sent_in_batches_at_the_rate_limit():
    writer = Writer(publish_rate_per_s=1.0, publish_burst=1)
    for number in range(RUMORS_MAX + 1):
        writer.put_own(service(str(number), padding_bytes=900), now=0.0)
    assert len(writer.sent()) == RUMORS_MAX
    assert writer.flush_at == RUMORS_MAX
    assert len(writer.sent(now=writer.flush_at)) == 1
    assert (writer.flush_at, writer.records_published) == (None, RUMORS_MAX + 1)


def test_withheld_records_are_broadcast_later_and_do_not_delay_external_ones():
    writer = Writer()
    writer.put_own(service("own"), now=0.0)
    writer.put_db(service("external"))
    assert writer.sent_bodies(hides_own=True) == [service("external")]
    assert writer.sent_bodies() == [service("own")]


def test_writes_without_peers_are_not_broadcast_later():
    writer = Writer()
    writer.put_own(service("a"), now=0.0)
    writer.put_db(FAILED)
    assert writer.sent(mode=None) == writer.sent() == []


def test_long_output_follows_its_status_once_no_other_write_is_waiting():
    writer = Writer()
    writer.put_own(FAILED, now=0.0)
    writer.publish_outputs(now=1.0)
    (short,) = writer.sent_bodies()
    assert short.status == FAILED.status
    assert len(short.output) < len(FAILED.output)
    turn_at = writer.deadline_at
    writer.publish_outputs(now=turn_at / 2)
    assert not writer.sent()
    writer.publish_outputs(now=turn_at)
    assert writer.sent_bodies() == [FAILED]
    writer.put_own(FAILED, now=1.0)
    writer.publish_outputs(now=2.0)
    assert not writer.sent()


@pytest.mark.parametrize(("kind", "expected"), [(Kind.CHECK, []), (Kind.SERVICE, [FAILED])])
def test_held_output_is_discarded_only_with_its_check(kind, expected):
    writer = Writer()
    writer.put_own(FAILED, now=0.0)
    writer.delete_own(kind, FAILED.id, now=0.0)
    writer.sent()
    writer.publish_outputs(now=1.0)
    assert writer.sent_bodies() == expected


@pytest.mark.parametrize(
    ("earlier", "status", "has_copy"),
    [
        ("none", HealthStatus.CRITICAL, True),
        ("deleted", HealthStatus.CRITICAL, True),
        ("unsent", HealthStatus.CRITICAL, True),
        ("sent", HealthStatus.CRITICAL, False),
        ("sent", HealthStatus.WARNING, True),
        ("received", HealthStatus.CRITICAL, False),
    ],
)
def test_external_check_has_a_short_copy_only_if_peers_may_lack_its_status(
    earlier, status, has_copy
):
    writer = Writer()
    if earlier == "received":
        writer.receive_db(FAILED, seq=9, clock=1)
    elif earlier != "none":
        writer.put_db(FAILED)
    if earlier == "deleted":
        writer.delete_external("db", Kind.CHECK, "c", now=0.0, wall_ms=1)
    if earlier != "unsent":
        writer.sent()
    writer.put_db(later := replace(FAILED, status=status, output="y" * 2000))
    assert [body == later for body in writer.sent_bodies()] == [False] * has_copy + [True]


def test_short_copies_do_not_replace_the_other_records_of_a_write():
    writer = Writer()
    writer.put_db(FAILED)
    writer.sent()
    others = [
        replace(FAILED, output="y" * 2000),
        check("fits", HealthStatus.CRITICAL, "x" * 500),
        service("a"),
    ]
    writer.put_db(*others, new := replace(FAILED, id="new"))
    copy, *whole = writer.sent_bodies()
    assert (copy.id, whole) == ("new", [*others, new])
