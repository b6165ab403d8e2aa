"""External records: any agent can write them, each key has one winner, and they outlive writers."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import RECORD_BYTES_MAX, CheckRecord, Kind, QueryRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body, replication_problem
from svcmesh.catalog.replica.changes import ClockDrift, RecordChanged
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.store import WRITERS_FACTOR
from svcmesh.catalog.view.queries import QueryTable
from tests.support.sampling import sampled
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster, scenario
from tests.svcmesh.catalog.replica.rows import node_record, service
from tests.svcmesh.queries.records import query_record

SEEDS = sampled(range(4), quick=2)
EXTERNAL = "external:db"


def started(seed: int, count: int, *, offsets_s: tuple[float, ...] = ()) -> Cluster:
    cluster = Cluster(seed)
    for n in range(count):
        offset_s = offsets_s[n] if n < len(offsets_s) else 0.0
        cluster.start(f"n{n}", service("web"), wall_offset_s=offset_s)
    converge(cluster, limit_s=10.0)
    return cluster


def shown_by_all(cluster: Cluster) -> dict[str, int]:
    """Assert that all agents agree on the external node, and return its services."""
    first, *others = (agent.shown.services(EXTERNAL) for agent in cluster.running)
    assert all(other == first for other in others)
    return first


@pytest.mark.parametrize("seed", SEEDS)
def test_an_external_node_outlives_its_writer(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 4)
        writer = cluster.agents[0]
        cluster.put_external(writer, "DB", node_record("DB"), service("sql", 5))
        cluster.run(0.1)
        assert shown_by_all(cluster) == {"sql": 5}
        cluster.leave(writer)
        cluster.run(5.0)
        joiner = cluster.start("late")
        converge(cluster, limit_s=5.0)
        assert joiner.shown.services(EXTERNAL) == {"sql": 5}
        assert ("external:db", Kind.NODE, "") in joiner.shown.rows()


@pytest.mark.parametrize("seed", SEEDS)
def test_any_agent_can_replace_or_delete_an_external_record(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 4)
        one, two, three, _ = cluster.agents
        cluster.put_external(one, "db", service("sql", 1), service("old", 1))
        cluster.run(0.1)
        cluster.put_external(two, "db", service("sql", 2))
        cluster.delete_external(three, "db", Kind.SERVICE, "old")
        cluster.run(0.1)
        assert shown_by_all(cluster) == {"sql": 2}


@pytest.mark.parametrize("seed", SEEDS)
def test_last_write_wins_after_a_partition(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 4)
        left, right = cluster.agents[:2], cluster.agents[2:]
        cluster.partition(left, right)
        cluster.put_external(left[0], "db", service("sql", 1), service("gone", 1))
        cluster.run(1.0)
        cluster.put_external(right[0], "db", service("sql", 2))
        cluster.put_external(right[1], "db", service("gone", 3))
        cluster.run(1.0)
        cluster.delete_external(left[1], "db", Kind.SERVICE, "gone")
        cluster.heal()
        converge(cluster, limit_s=10.0)
        assert shown_by_all(cluster) == {"sql": 2}


@pytest.mark.parametrize("seed", SEEDS)
def test_delete_of_an_unseen_record_across_a_partition_wins(
    seed: int,
) -> None:
    with scenario(seed):
        cluster = started(seed, 4)
        left, right = cluster.agents[:2], cluster.agents[2:]
        cluster.put_external(left[0], "db", node_record("db"), service("again", 1))
        cluster.delete_external(left[0], "db", Kind.SERVICE, "again")
        cluster.run(5.0)
        cluster.partition(left, right)
        services = [service(name, 1) for name in ("again", "sql", "new")]
        cluster.put_external(left[0], "db", *services)
        cluster.run(5.0)
        for name in ("again", "sql"):
            cluster.delete_external(right[0], "db", Kind.SERVICE, name)
        cluster.heal()
        converge(cluster, limit_s=10.0)
        assert shown_by_all(cluster) == {"new": 1}


@pytest.mark.parametrize("seed", SEEDS)
def test_simultaneous_writes_have_one_winner(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 5)
        for version, agent in enumerate(cluster.agents):
            cluster.put_external(agent, "db", service("sql", version))
        converge(cluster, limit_s=10.0)
        # The highest node ID wins a tie.
        highest = max(range(5), key=lambda n: cluster.agents[n].node_id)
        assert shown_by_all(cluster) == {"sql": highest}


@pytest.mark.parametrize("seed", SEEDS)
def test_agent_with_a_slow_clock_can_replace_a_record_it_has_seen(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 3, offsets_s=(3 * 3600.0,))
        ahead, normal, _ = cluster.agents
        cluster.put_external(ahead, "db", service("sql", 1))
        cluster.run(0.1)
        cluster.put_external(normal, "db", service("sql", 2))
        converge(cluster, limit_s=5.0)
        assert shown_by_all(cluster) == {"sql": 2}


@pytest.mark.parametrize("seed", SEEDS)
def test_fast_clock_wins_against_later_concurrent_writes(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 3, offsets_s=(3 * 3600.0,))
        ahead, normal, third = cluster.agents
        cluster.partition([ahead], [normal, third])
        cluster.put_external(ahead, "db", service("sql", 1))
        cluster.run(60.0)
        cluster.put_external(normal, "db", service("sql", 2))
        cluster.heal()
        converge(cluster, limit_s=10.0)
        assert shown_by_all(cluster) == {"sql": 1}


def test_only_the_agent_with_a_skewed_clock_reports_drift() -> None:
    cluster = started(1, 5, offsets_s=(30.0,))
    cluster.run(60.0)

    def drifts(agent: Agent) -> list[float]:
        return [fact.drift_s for fact in agent.facts if isinstance(fact, ClockDrift)]

    off, *others = cluster.agents
    assert drifts(off)
    assert all(29.0 < drift_s < 31.0 for drift_s in drifts(off))
    assert not any(drifts(agent) for agent in others)


@pytest.mark.parametrize("seed", SEEDS)
def test_restarted_writer_can_replace_its_earlier_records(seed: int) -> None:
    with scenario(seed):
        cluster = started(seed, 3)
        cluster.put_external(cluster.agents[0], "db", service("sql", 1), service("keep", 1))
        converge(cluster, limit_s=5.0)
        again = cluster.restart(cluster.agents[0])
        converge(cluster, limit_s=10.0)
        assert again.shown.services(EXTERNAL) == {"sql": 1, "keep": 1}
        cluster.put_external(again, "db", service("sql", 2))
        converge(cluster, limit_s=5.0)
        assert shown_by_all(cluster) == {"sql": 2, "keep": 1}


def queries_of(agent: Agent) -> QueryTable:
    table = QueryTable()
    for body in dict(agent.replica.external.live()).values():
        if isinstance(body, QueryRecord):
            table.put(body, index=1)
    return table


def name_holders(cluster: Cluster, name: str) -> set[str]:
    rows = [queries_of(agent).holder(name) for agent in cluster.running]
    return {"" if row is None else row.record.id for row in rows}


@pytest.mark.parametrize("seed", SEEDS)
def test_earlier_claim_keeps_a_query_name_after_a_partition(
    seed: int,
) -> None:
    with scenario(seed):
        cluster = started(seed, 4)
        left, right = cluster.agents[:2], cluster.agents[2:]
        cluster.partition(left, right)
        created = []
        for number, agent in ((2, right[0]), (1, left[0])):
            claim = agent.replica.external.read_clock(wall_ms=cluster.wall_ms(agent))
            created.append(query_record("web", number=number, claim=claim))
            cluster.put_external(agent, "", created[-1])
            cluster.run(1.0)
        first, second = created
        # Updating a query does not change its claim.
        cluster.put_external(right[1], "", replace(first, dns_ttl="5s"))
        cluster.run(1.0)
        assert name_holders(cluster, "web") == {first.id, second.id}
        cluster.heal()
        converge(cluster, limit_s=10.0)
        assert name_holders(cluster, "web") == {first.id}
        assert all(len(queries_of(agent)) == 2 for agent in cluster.running)
        cluster.delete_external(left[1], "", Kind.QUERY, first.id)
        converge(cluster, limit_s=5.0)
        assert name_holders(cluster, "web") == {second.id}


def test_rewriting_an_unchanged_external_record_reports_no_change() -> None:
    cluster = started(1, 3)
    writer, other, _ = cluster.agents
    cluster.put_external(writer, "db", service("sql", 1))
    cluster.run(0.1)
    effects: list[object] = []
    cluster.watchers.append(lambda _, effect: effects.append(effect))
    cluster.put_external(writer, "db", service("sql", 1))
    cluster.put_external(other, "DB", service("sql", 1))
    cluster.run(0.1)
    assert not [effect for effect in effects if isinstance(effect, RecordChanged)]


def test_tombstones_do_not_count_toward_the_limit_on_records() -> None:
    cluster = Cluster(0, config=ReplicaConfig(external_records_max=4))
    writer, _ = cluster.start("n0"), cluster.start("n1")
    converge(cluster, limit_s=10.0)
    for number in range(4):
        cluster.delete_external(writer, "db", Kind.CHECK, f"c{number}")
    cluster.put_external(writer, "db", node_record("db"), *(service(name, 1) for name in "abc"))
    with pytest.raises(CatalogFullError):
        cluster.put_external(writer, "db", service("d", 1))
    cluster.delete_external(writer, "db", Kind.SERVICE, "a")
    cluster.put_external(writer, "db", service("d", 1))
    with pytest.raises(CatalogFullError):
        cluster.put_external(writer, "db", service("a", 1))
    cluster.start("n2")
    converge(cluster, limit_s=10.0)
    assert shown_by_all(cluster).keys() == set("bcd")


def test_tombstones_of_all_writers_are_bounded_and_purged_early() -> None:
    cluster = Cluster(0, config=ReplicaConfig(external_records_max=4))
    agents = [cluster.start(f"n{number}") for number in range(3)]
    converge(cluster, limit_s=10.0)
    for round_ in range(2):
        for number in range(12 - 4 * round_):
            cluster.delete_external(agents[number % 3], "db", Kind.CHECK, f"{round_}-{number}")
        cluster.run(0.1)
        if not round_:
            cluster.delete_external(agents[0], "db", Kind.CHECK, "one too many")
            assert agents[0].replica.external.key_count <= 5
        cluster.run(30.0)
    converge(cluster, limit_s=10.0)


def test_service_can_be_deleted_while_tombstones_fill_the_catalog() -> None:
    cluster = Cluster(0, config=ReplicaConfig(external_records_max=4))
    writer, _ = cluster.start("n0"), cluster.start("n1")
    converge(cluster, limit_s=10.0)
    cluster.put_external(writer, "db", node_record("db"), service("a", 1), service("b", 1))
    for number in range(9):
        cluster.delete_external(writer, "db", Kind.CHECK, f"c{number}")
    cluster.run(0.1)
    cluster.delete_external(writer, "db", Kind.SERVICE, "a")
    converge(cluster, limit_s=30.0)
    assert shown_by_all(cluster).keys() == {"b"}


def test_limit_on_writers_rejects_only_new_records() -> None:
    cluster = Cluster(0, config=ReplicaConfig(external_origins_max=1))
    first, second, third = (cluster.start(f"n{number}") for number in range(3))
    cluster.put_external(first, "db", node_record("db"), service("a", 1), service("b", 1))
    converge(cluster, limit_s=10.0)
    with pytest.raises(CatalogFullError, match="at most 1 agent runs"):
        cluster.put_external(second, "db", service("c", 1))
    cluster.delete_external(second, "db", Kind.SERVICE, "a")
    cluster.put_external(third, "db", service("b", 2))
    cluster.start("n3")
    converge(cluster, limit_s=10.0)
    assert shown_by_all(cluster).keys() == {"b"}


def test_batch_write_equals_individual_writes() -> None:
    records = [("db", service("a", 1)), ("db", service("b", 1)), ("ldap", service("a", 1))]
    cases = (records, [*records, ("db", service("a", 2))], [("db", service("there", 2)), *records])
    for case in cases:
        one, other = (started(0, 1).agents[0].replica for _ in range(2))
        for replica in (one, other):
            replica.put_external([("db", service("there", 1))], now=1.0, wall_ms=1)
        for record in case:
            one.put_external([record], now=1.0, wall_ms=1)
        other.put_external(case, now=1.0, wall_ms=1)
        assert dict(one.external.live()) == dict(other.external.live())
        assert one.fingerprint == other.fingerprint


def test_batch_over_the_record_limit_is_rejected_atomically() -> None:
    replica = Cluster(0, config=ReplicaConfig(external_records_max=3)).start("n0").replica
    records = [("db", service(f"s{n}")) for n in range(4)]
    with pytest.raises(CatalogFullError):
        replica.put_external(records, now=1.0, wall_ms=1)
    assert not list(replica.external.live())
    replica.put_external(records[:3], now=1.0, wall_ms=1)
    replica.put_external([("db", service("s1", 2))], now=1.0, wall_ms=1)


def test_deletion_is_rejected_if_every_peer_would_drop_another_writer() -> None:
    cluster = Cluster(0, config=ReplicaConfig(external_origins_max=1))
    *writers, last = (cluster.start(f"n{number}") for number in range(WRITERS_FACTOR + 1))
    cluster.put_external(writers[0], "db", node_record("db"), service("a", 1))
    converge(cluster, limit_s=10.0)
    for version, writer in enumerate(writers, start=2):
        cluster.put_external(writer, "db", service("a", version))
        converge(cluster, limit_s=10.0)
    with pytest.raises(CatalogFullError, match="agent runs"):
        cluster.delete_external(last, "db", Kind.SERVICE, "a")
    assert shown_by_all(cluster).keys() == {"a"}


def test_clocks_of_former_peers_do_not_count_toward_drift() -> None:
    cluster = started(1, 6, offsets_s=(30.0,))
    off, _, *former = cluster.agents
    cluster.run(10.0)
    for stop, agent in zip([cluster.leave, cluster.crash] * 2, former, strict=True):
        stop(agent)
    cluster.run(1.0)
    assert off.replica.clock_drift_s == pytest.approx(30.0, abs=0.1)
    off.wall_offset_s = 0.0
    cluster.run(10.0)
    assert off.replica.clock_drift_s == pytest.approx(0.0, abs=0.1)


def test_node_name_does_not_count_toward_the_size_of_a_record() -> None:
    cluster = started(1, 2)
    room_bytes = RECORD_BYTES_MAX - len(encode_body(service("sql", padding_bytes=1000)))
    largest = service("sql", padding_bytes=1000 + room_bytes)
    assert replication_problem(largest) is None
    cluster.put_external(cluster.agents[0], "db", largest)
    cluster.run(1.0)
    assert shown_by_all(cluster) == {"sql": 1}


def test_write_wins_over_an_old_tombstone_from_the_future_that_a_peer_received_later() -> None:
    cluster = Cluster(1, config=ReplicaConfig(tombstone_s=30))
    writer, wrong = cluster.start("n0"), cluster.start("n1", wall_offset_s=86_400)
    cluster.delete_external(wrong, "db", Kind.SERVICE, "e")
    cluster.run(28)
    late = cluster.start("n2")
    cluster.run(20)
    cluster.put_external(writer, "db", service("e"))
    cluster.run(0.1)
    assert late.shown.services(EXTERNAL) == {"e": 1}


@pytest.mark.parametrize(
    ("deleted", "is_exceeded"),
    [
        (RecordKey("db", Kind.CHECK, "up"), True),
        (RecordKey("db", Kind.SERVICE, "sql"), True),
        (RecordKey("db", Kind.NODE, ""), True),
        (RecordKey("db", Kind.SERVICE, "other"), False),
        (RecordKey("other", Kind.NODE, ""), False),
    ],
)
def test_write_exceeds_a_future_timestamp_only_if_that_would_delete_it(deleted, is_exceeded):
    cluster = started(1, 2, offsets_s=(0, 86_400))
    writer, wrong = cluster.agents
    cluster.delete_external(wrong, *deleted)
    cluster.run(1)
    external, check = writer.replica.external, CheckRecord("up", "", "critical", service_id="sql")
    future = external.stamp(deleted).clock
    cluster.put_external(writer, "db", check)
    written = external.stamp(body_key(check, node="db")).clock
    assert (written > future) is is_exceeded
    assert external.highest_clock >= written
