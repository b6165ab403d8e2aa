"""The write budget, on replicas in virtual time. `test_write_loops.py` simulates whole agents."""

from itertools import count

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.budget import limits
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Busiest
from tests.svcmesh.catalog.replica.budget.helpers import CRITICAL, PASSING, check_of
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import check, node_record, service

MANY = 300


class Pair:
    """A writer of node records or of external ones, and a reader."""

    def __init__(self, *, is_external, uses_tree):
        self.cluster = Cluster(1, config=ReplicaConfig(broadcast_peers_max=1 if uses_tree else 64))
        self.writer, self.reader, *_ = self.cluster.start_many(3 if uses_tree else 2)
        self.is_external, self.is_looping, self.run = is_external, False, self.cluster.run
        self._owner = ExternalNode("db") if is_external else OwnNode(self.writer.node_id)
        self.run(5)

    def put(self, *bodies):
        if self.is_external:
            self.cluster.put_external(self.writer, "db", *bodies)
        else:
            self.cluster.put(self.writer, *bodies)

    def delete(self, kind, id_):
        if self.is_external:
            self.cluster.delete_external(self.writer, "db", kind, id_)
        else:
            self.cluster.delete(self.writer, kind, id_)

    def register(self, id_, status=PASSING):
        self.put(check_of(id_, status), service(id_))

    def deregister(self, id_):
        self.delete(Kind.SERVICE, id_)
        self.delete(Kind.CHECK, f"service:{id_}")

    def loop(self, write, *, per_s, at_once=1):
        def step():
            if self.is_looping:
                for _ in range(at_once):
                    write(next(numbers))
                self.cluster.clock.post(at_once / per_s, step)

        self.is_looping, numbers = True, count(2)
        step()

    def rewrite_many(self):
        self.loop(lambda n: self.put(service(str(n % MANY), n)), per_s=MANY, at_once=30)

    def has_arrived(self, *key):
        """Return whether the reader agrees with the writer on one record, or without `key` all."""
        written, read = (
            one.shown.records.get(self._owner, {}) for one in (self.writer, self.reader)
        )
        return written.get(key) == read.get(key) if key else written == read

    def wait_for(self, *key, within_s):
        self.cluster.run_until(lambda: self.has_arrived(*key), limit_s=within_s)

    def received_per_s(self, seconds):
        before = self.reader.replica.metrics["records_received"]
        self.run(seconds)
        return (self.reader.replica.metrics["records_received"] - before) / seconds

    @property
    def is_delayed(self):
        now = self.cluster.clock.now
        return self.writer.replica.is_delayed(is_external=self.is_external, now=now)

    @property
    def reported(self):
        return list(self.reader.replica.writers_at_budget(now=self.cluster.clock.now).values())


@pytest.fixture(
    params=["own", "external"]
    + [pytest.param(f"{kind} in a tree", marks=pytest.mark.slow) for kind in ("own", "external")]
)
def pair(request):
    return Pair(is_external="external" in request.param, uses_tree="tree" in request.param)


@pytest.fixture
def small_budget(monkeypatch):
    """Let hundreds of records stand for thousands."""
    monkeypatch.setattr(limits, "BURST_BYTES", 2000)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1000)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)


def test_loop_over_one_record_gets_five_broadcasts_a_second_on_a_host_of_any_size(pair):
    pair.put(*(service(str(n)) for n in range(100)))
    pair.loop(lambda n: pair.put(service("app", n)), per_s=40)
    pair.run(3)
    assert 4 <= pair.received_per_s(4) <= 5.5
    assert pair.reported == []
    pair.run(4)
    assert pair.reported == [Busiest(service="web")]
    pair.is_looping = False
    pair.wait_for(within_s=0.5)
    pair.run(1)
    pair.put(service("app"))
    pair.wait_for(within_s=0.02)
    pair.run(11)
    assert pair.reported == []


LOOPS = {
    "rewrites": lambda pair, n: pair.put(service(str(n % 20), n)),
    "flaps": lambda pair, n: pair.put(check_of(str(n % 19), CRITICAL if n % 2 else PASSING)),
    "registers again": lambda pair, n: (
        pair.deregister(str((n + 8) % 20)),
        pair.register(str(n % 20)),
    ),
    "uses new IDs": lambda pair, n: (pair.register(str(n)), pair.deregister(str(n - 1))),
    "moves a node": lambda pair, n: pair.put(replace(node_record("n0"), address=str(n))),
}


@pytest.fixture
def few_broadcasts(monkeypatch):
    monkeypatch.setattr(limits, "BURST_BROADCASTS", 5)
    monkeypatch.setattr(limits, "BURST_WRITES_PER_RECORD", 0)
    monkeypatch.setattr(limits, "HOT_RECORDS_MAX", 2)


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("is_external", [False, True])
def test_loop_of_small_writes_is_reported_and_delays_others_by_one_tick(
    few_broadcasts, is_external, loop
):
    pair = Pair(is_external=is_external, uses_tree=False)
    pair.loop(lambda n: LOOPS[loop](pair, n), per_s=20)
    pair.run(15)
    assert len(pair.reported) == 1
    pair.register("other")
    pair.wait_for(Kind.SERVICE, "other", within_s=0.25)


@pytest.mark.parametrize("is_external", [False, True])
def test_host_with_short_jobs_and_a_heartbeat_is_not_reported(few_broadcasts, is_external):
    def run_jobs(n):
        pair.put(node_record("n0"), check_of(str(n), CRITICAL), service(str(n)))
        pair.put(check_of(str(n - 1)), check_of(str(n - 5), CRITICAL))
        pair.deregister(str(n - 5))
        if n % 5 == 0:
            pair.put(check_of("daemon", output=str(n)))

    pair = Pair(is_external=is_external, uses_tree=False)
    pair.loop(run_jobs, per_s=10)
    pair.run(15)
    assert (pair.is_delayed, pair.reported) == (True, [])


def test_repeated_writes_within_the_budget_are_not_reported(pair):
    pair.loop(lambda n: pair.put(service(str(n % 5), n)), per_s=20, at_once=20)
    pair.run(15)
    assert pair.reported == []


@pytest.mark.parametrize(("period_s", "records"), [(0.5, 1), (30, 50)])
def test_large_requests_are_reported_without_a_break_until_they_stop(pair, period_s, records):
    def write(n):
        pair.put(service(str(n % records), n, padding_bytes=60_000))

    pair.loop(write, per_s=records / period_s, at_once=records)
    pair.run(30 + 10 * period_s)
    for _ in range(10):
        pair.run(3)
        assert pair.reported == [Busiest(service="web")]
    pair.is_looping = False
    pair.wait_for(within_s=3)
    pair.run(15 + 2 * period_s)
    assert pair.reported == []


def test_long_output_of_a_new_external_instance_is_sent_only_once():
    pair = Pair(is_external=True, uses_tree=True)
    before = pair.cluster.bytes_sent
    pair.put(check_of("a", CRITICAL, output="x" * 8000))
    pair.run(0.5)
    check_bytes, before = pair.cluster.bytes_sent - before, pair.cluster.bytes_sent
    pair.put(service("b"), check_of("b", CRITICAL, output="x" * 8000))
    pair.run(0.5)
    assert pair.has_arrived()
    assert pair.cluster.bytes_sent - before < check_bytes + 4000


def test_external_backlog_delays_neither_node_records_nor_their_long_outputs(small_budget):
    pair = Pair(is_external=True, uses_tree=False)
    pair.rewrite_many()
    pair.run(1)
    failed = check("c", CRITICAL, "x" * 1000)
    pair.cluster.put(pair.writer, failed)
    pair.run(0.05)
    assert pair.reader.shown.rows()["n0", Kind.CHECK, "c"] == failed


def test_stopping_writer_sends_its_backlog_at_once(small_budget):
    pair = Pair(is_external=True, uses_tree=False)
    pair.rewrite_many()
    pair.run(2)
    pair.is_looping = False
    pair.wait_for(within_s=0.3)
    pair.register("last")
    pair.writer.replica.lift_budget(now=pair.cluster.clock.now)
    pair.register("very last")
    pair.wait_for(within_s=0.05)


def test_deployment_of_one_instance_after_another_is_never_delayed(pair, monkeypatch):
    monkeypatch.setattr(limits, "BURST_BROADCASTS", 5)
    monkeypatch.setattr(limits, "BURST_BYTES", 1000)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1)
    start = [(pair.register, f"old{n}") for n in range(40)]
    for write, *arguments in start + [
        step
        for n in range(40)
        for step in (
            (pair.register, f"new{n}", CRITICAL),
            (pair.put, check_of(f"new{n}")),
            (pair.put, check_of(f"old{n}", CRITICAL)),
            (pair.deregister, f"old{n}"),
        )
    ]:
        write(*arguments)
        pair.run(0.01)
        assert not pair.is_delayed


@pytest.mark.slow
def test_large_import_its_repetition_and_its_removal_arrive_at_once(pair):
    names = [str(n) for n in range(1500)]
    for version in 1, 2, None:
        for name in names:
            if version:
                pair.put(service(name, version, padding_bytes=900))
            else:
                pair.delete(Kind.SERVICE, name)
        pair.wait_for(within_s=1)
    pair.run(10)
    assert pair.reported == []
