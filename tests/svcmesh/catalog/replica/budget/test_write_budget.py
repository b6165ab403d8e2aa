"""The write budget, on replicas in virtual time. `test_write_loops.py` simulates whole agents."""

from itertools import count

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus, Kind
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.budget import limits, urgent
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Busiest
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import check, service

PASSING, CRITICAL = HealthStatus.PASSING, HealthStatus.CRITICAL
MANY = 300


def check_of(service_id, status=PASSING, prefix="service:", output=""):
    return replace(check(prefix + service_id, status, output), service_id=service_id)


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
    monkeypatch.setattr(limits, "EXEMPT_BURST_KIB", 20)
    monkeypatch.setattr(urgent, "URGENT_BURST", 10)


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
    pair.run(10)
    assert pair.reported == []


def test_loop_that_never_repeats_an_id_is_limited_too(pair):
    pair.loop(
        lambda n: (pair.put(service(str(n))), pair.delete(Kind.SERVICE, str(n - 1))), per_s=100
    )
    pair.run(3)
    assert pair.is_delayed


@pytest.mark.parametrize("size_bytes", [15_000, 60_000])
def test_registrations_do_not_wait_for_the_bytes_of_a_loop_over_few_records(pair, size_bytes):
    pair.loop(lambda n: pair.put(service(str(n % 5), n, padding_bytes=size_bytes)), per_s=20)
    pair.run(10)
    assert pair.received_per_s(10) * size_bytes < 1.5 * limits.BYTES_PER_S
    for name in "abc":
        pair.register(name)
        pair.wait_for(Kind.SERVICE, name, within_s=1)


def test_loop_over_many_records_is_limited_and_its_last_writes_arrive(small_budget, pair):
    pair.rewrite_many()
    pair.run(2)
    assert 0 < pair.received_per_s(4) < 2 * MANY / limits.BACKLOG_S_MAX
    pair.is_looping = False
    pair.run(10)
    assert not pair.has_arrived()
    assert pair.reader.replica.lag_s(now=pair.cluster.clock.now) == 0
    pair.wait_for(within_s=2 * limits.BACKLOG_S_MAX - 10)


LOOPS = {
    "rewrites": lambda pair, n: pair.put(service(str(n % MANY), n)),
    "retags": lambda pair, n: pair.put(replace(service(str(n % MANY)), tags=(str(n),))),
    "flaps": lambda pair, n: pair.put(check_of(str(n % 299), CRITICAL if n % 2 else PASSING)),
    "replaces": lambda pair, n: (pair.register(f"x{n}", CRITICAL), pair.deregister(f"x{n - 9}")),
}


@pytest.mark.parametrize("loop", LOOPS)
def test_single_withdrawal_overtakes_a_loop_over_many_records(small_budget, pair, loop):
    for name in "abc":
        pair.register(name)
    pair.run(1)
    per_s = 80 if loop == "replaces" else 400
    pair.loop(lambda n: LOOPS[loop](pair, n), per_s=per_s, at_once=20)
    pair.run(3.5)
    pair.deregister("a")
    pair.wait_for(Kind.SERVICE, "a", within_s=0.6)
    for failed in check_of("b", CRITICAL), check_of("c", CRITICAL, "_service_maintenance:"):
        pair.put(failed)
        pair.wait_for(Kind.CHECK, failed.id, within_s=0.6)
    assert pair.is_delayed


@pytest.mark.parametrize("loop", ["rewrites", "retags"])
def test_lost_tag_overtakes_a_loop_over_many_records(small_budget, loop):
    pair = Pair(is_external=False, uses_tree=False)
    pair.put(replace(service("db"), tags=("primary",)))
    pair.run(1)
    pair.loop(lambda n: LOOPS[loop](pair, n), per_s=400, at_once=20)
    pair.run(3.5)
    pair.put(replace(service("db"), tags=()))
    pair.wait_for(Kind.SERVICE, "db", within_s=0.6)


def test_withdrawal_is_repeated_in_case_its_datagram_is_lost(small_budget):
    pair = Pair(is_external=False, uses_tree=False)
    pair.register("a")
    pair.rewrite_many()
    pair.run(2)
    pair.cluster.mtu_bytes = 0
    pair.deregister("a")
    pair.run(0.2)
    pair.cluster.mtu_bytes = 1500
    pair.wait_for(Kind.SERVICE, "a", within_s=0.5)


def test_few_external_changes_overtake_together_but_a_part_of_many_does_not(small_budget):
    pair = Pair(is_external=True, uses_tree=False)
    pair.put(check_of("a", CRITICAL), *(service(str(n)) for n in range(MANY)))
    pair.wait_for(within_s=25)
    pair.rewrite_many()
    pair.run(1)
    pair.register("b")
    pair.put(check_of("a"), check_of("0", CRITICAL, output="x" * 20_000))
    pair.run(0.5)
    assert pair.has_arrived(Kind.SERVICE, "b")
    assert pair.has_arrived(Kind.CHECK, "service:a")
    assert pair.reader.shown.rows()["external:db", Kind.CHECK, "service:0"].status == CRITICAL
    for name in "cdefghij":
        pair.register(name)
    pair.run(1)
    assert not any(pair.has_arrived(Kind.SERVICE, name) for name in "cdefghij")


MAINTENANCE = check_of("a", CRITICAL, "_service_maintenance:")
NEVER_HEALTHY = {
    "new instance": ([], check_of("a", CRITICAL), service("a")),
    "new instance on a failing node": ([], check("node", CRITICAL), service("a")),
    "recovery": ([check_of("a", CRITICAL), service("a")], MAINTENANCE, check_of("a")),
    "node's recovery": (
        [check("node", CRITICAL), service("a")],
        MAINTENANCE,
        check("node", PASSING),
    ),
}
"""The initial records, a check that then fails, and a write that must not arrive before it."""


@pytest.mark.parametrize("output_bytes", [1, 20_000])
@pytest.mark.parametrize("uses_tree", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("case", NEVER_HEALTHY)
def test_external_instance_does_not_look_healthy_while_its_updated_check_is_in_the_backlog(
    small_budget, monkeypatch, case, uses_tree, output_bytes
):
    monkeypatch.setattr(urgent, "URGENT_BURST", 0)
    known, failing, dependent = NEVER_HEALTHY[case]
    pair = Pair(is_external=True, uses_tree=uses_tree)
    pair.put(*known)
    pair.loop(lambda n: pair.put(service("loop", n, padding_bytes=500)), per_s=40)
    pair.run(1)
    others = [service(str(n), padding_bytes=200) for n in range(MANY)]
    pair.put(failing, dependent, *others, replace(failing, output="x" * output_bytes))
    pair.wait_for(*body_key(dependent)[1:], within_s=3)
    pair.run(0.1)
    assert pair.reader.shown.rows()["external:db", Kind.CHECK, failing.id].status == CRITICAL
    assert not pair.has_arrived(Kind.SERVICE, others[-1].id)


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
    assert not pair.has_arrived()
    pair.writer.replica.lift_budget(now=pair.cluster.clock.now)
    pair.wait_for(within_s=0.3)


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
def test_large_import_its_repetition_and_its_removal_are_never_delayed(pair):
    names = [str(n) for n in range(1500)]
    for version in 1, 2, None:
        for name in names:
            if version:
                pair.put(service(name, version, padding_bytes=900))
            else:
                pair.delete(Kind.SERVICE, name)
        pair.wait_for(within_s=1)
        assert not pair.is_delayed
