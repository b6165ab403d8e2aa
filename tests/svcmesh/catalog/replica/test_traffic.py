"""The network cost of replication, measured on the simulated network."""

import pytest

from svcmesh.catalog.records import HealthStatus, Kind
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.errors import RecordTooLargeError
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.convergence_checker import assert_converged, converge
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import check, service

IDLE_BYTES_PER_S_MAX = 150


def idle_bytes_per_s(cluster: Cluster, *, duration_s: float) -> float:
    """Run the cluster and return the mean bytes sent per agent per second."""
    before = cluster.bytes_sent
    cluster.run(duration_s)
    return (cluster.bytes_sent - before) / duration_s / len(cluster.running)


def test_idling_and_repairing_one_lost_change_are_cheap_with_ten_thousand_records() -> None:
    cluster = Cluster(1)
    one, _ = cluster.start_many(2, *(service(f"s{n}") for n in range(5000)))
    converge(cluster, limit_s=30.0)
    cluster.run(10.0)
    assert idle_bytes_per_s(cluster, duration_s=60.0) <= IDLE_BYTES_PER_S_MAX

    cluster.network.link = Link(loss=1.0)
    cluster.put(one, service("s17", 2))
    cluster.run(0.05)
    cluster.network.link = Link()
    before = cluster.bytes_sent
    cluster.run_until(
        lambda: len({agent.replica.fingerprint for agent in cluster.agents}) == 1, limit_s=5.0
    )
    cluster.run(0.1)
    assert_converged(cluster)
    assert cluster.bytes_sent - before <= 4096


def test_idle_traffic_of_an_agent_does_not_grow_with_the_cluster() -> None:
    cluster = Cluster(1)
    cluster.start_many(25, service("web"))
    converge(cluster, limit_s=20.0)
    cluster.run(10.0)
    assert idle_bytes_per_s(cluster, duration_s=30.0) <= IDLE_BYTES_PER_S_MAX


def test_agent_joining_after_a_failure_agrees_at_idle_traffic() -> None:
    cluster = Cluster(1)
    *_, failing = cluster.start_many(4, service("web"))
    converge(cluster, limit_s=5.0)
    cluster.crash(failing)
    cluster.run(10.0)
    cluster.start("late", service("web"))
    converge(cluster, limit_s=10.0)
    cluster.run(20.0)
    # Each comparison also carries the ignored fingerprint.
    assert idle_bytes_per_s(cluster, duration_s=60.0) <= IDLE_BYTES_PER_S_MAX + 16
    assert all(agent.replica.agrees for agent in cluster.running)


def test_purged_tombstones_cause_no_extra_traffic() -> None:
    cluster = Cluster(1, config=ReplicaConfig(tombstone_s=5.0))
    one, other, _ = cluster.start_many(3, *(service(f"s{n}") for n in range(50)))
    cluster.put_external(one, "db", *(service(f"e{n}") for n in range(50)))
    converge(cluster, limit_s=10.0)
    for n in range(50):
        cluster.delete(one, Kind.SERVICE, f"s{n}")
        cluster.delete_external(other, "db", Kind.SERVICE, f"e{n}")
    cluster.run(60.0)
    assert_converged(cluster)
    assert idle_bytes_per_s(cluster, duration_s=30.0) <= IDLE_BYTES_PER_S_MAX


def test_a_joiner_fetches_a_large_peer_in_pages_under_the_byte_budget() -> None:
    cluster = Cluster(1)
    records = [service(f"service-{n}", n % 60000) for n in range(5000)]
    peer = cluster.start("n0", *records)
    cluster.run(5.0)
    cluster.start("n1")
    took_s = converge(cluster, limit_s=10.0)
    content_bytes = sum(len(encode_body(record)) for record in records)
    # Pages are sized by an estimate, so allow for keys and sequence numbers.
    assert peer.largest_bytes <= cluster.config.page_bytes * 1.1
    assert peer.streams_sent > 5
    assert cluster.bytes_sent <= 2.5 * content_bytes
    assert took_s < 3.0


def test_a_writer_in_a_hot_loop_sends_batches() -> None:
    cluster = Cluster(1)
    writer, *others = cluster.start_many(3, service("hot"))
    converge(cluster, limit_s=5.0)
    messages = writer.messages_sent
    for version in range(5000):
        cluster.put(writer, service("hot", version + 2))
        cluster.run(0.0002)
    cluster.run(0.05)
    # 5,000 writes in 1.05 s: one message to each of two peers every 3 ms at most, and repairs.
    assert writer.messages_sent - messages <= 2 * (1050 / 3 + 15)
    assert all(other.shown.services("n0")["hot"] == 5001 for other in others)


def test_writer_is_rate_limited_and_still_converges() -> None:
    # Disable anti-entropy, which would fetch the delayed records.
    config = ReplicaConfig(publish_rate_per_s=100.0, publish_burst=200, repair_interval_s=1000.0)
    cluster = Cluster(1, config=config)
    keys = 50
    writer, other = cluster.start_many(2, *(service(f"s{n}") for n in range(keys)))
    converge(cluster, limit_s=5.0)
    cluster.run(5.0)
    received = other.replica.metrics["records_received"]
    version = 1
    for _ in range(100):
        version += 1
        cluster.put(writer, *(service(f"s{n}", version) for n in range(keys)))
        cluster.run(0.1)
    sent = other.replica.metrics["records_received"] - received
    # 10 s at 100/s, the burst, and the batch that overdraws the budget.
    assert sent <= 10 * 100 + 200 + keys
    converge(cluster, limit_s=5.0)


def test_record_larger_than_a_datagram_is_pulled_promptly_by_stream() -> None:
    cluster = Cluster(1)
    writer, *others = cluster.start_many(3)
    converge(cluster, limit_s=5.0)
    cluster.run(2.0)
    large = check("c", HealthStatus.PASSING, "x" * 20_000)
    cluster.put(writer, service("before"), large, service("after"))
    cluster.run(0.1)
    assert_converged(cluster)
    assert writer.streams_sent >= len(others)


def test_largest_record_is_replicated_and_a_larger_one_is_rejected() -> None:
    cluster = Cluster(1)
    writer, other = cluster.start_many(2)
    converge(cluster, limit_s=5.0)
    room_bytes = cluster.config.record_bytes_max - len(
        encode_body(check("c", HealthStatus.PASSING))
    )
    # A long string's length prefix is up to four bytes larger than an empty one's.
    cluster.put(writer, check("c", HealthStatus.PASSING, "x" * (room_bytes - 4)))
    cluster.run(1.0)
    assert_converged(cluster)
    shown = other.shown.rows()
    with pytest.raises(RecordTooLargeError):
        writer.replica.put_own(
            check("c", HealthStatus.PASSING, "x" * (room_bytes + 1)), now=cluster.clock.now
        )
    cluster.run(2.0)
    assert other.shown.rows() == shown


def test_a_write_that_changes_nothing_sends_nothing() -> None:
    cluster = Cluster(1)
    writer, _ = cluster.start_many(2, service("web", 5))
    converge(cluster, limit_s=5.0)
    cluster.run(5.0)
    quiet = idle_bytes_per_s(cluster, duration_s=20.0)
    deadline_at = writer.replica.next_deadline_at
    cluster.put(writer, service("web", 5))
    assert writer.replica.next_deadline_at == deadline_at
    assert idle_bytes_per_s(cluster, duration_s=20.0) <= quiet * 1.2


def test_new_agent_fetches_each_record_from_only_one_peer() -> None:
    slow = Link(latency_s_min=0.1, latency_s_max=0.1)
    cluster = Cluster(1, config=ReplicaConfig(page_bytes=2048), link=slow)
    records = [service(f"service-{n}") for n in range(400)]
    cluster.start("first", *records)
    cluster.start_many(4)
    converge(cluster, limit_s=60.0)
    sent_before = cluster.bytes_sent
    cluster.start("late")
    converge(cluster, limit_s=60.0)
    content_bytes = sum(len(encode_body(record)) for record in records)
    # For records this small, keys and sequence numbers take twice as much as the bodies.
    assert cluster.bytes_sent - sent_before <= 5 * content_bytes
