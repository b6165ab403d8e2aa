"""The status of an external node's check reaches other agents before its long output."""

from random import Random

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.journal_disk import Disk
from tests.svcmesh.catalog.replica.replicas import Cluster, scenario
from tests.svcmesh.catalog.replica.rows import check, service
from tests.svcmesh.catalog.replica.sending.long_outputs import (
    CRITICAL,
    PAGE,
    PASSING,
    SHORTENED,
    TREE,
    outputs,
    results_seen,
    start,
)

LOSSY = Link(latency_s_min=0.0005, latency_s_max=0.02, loss=0.1, duplicate=0.05)

both_modes = pytest.mark.parametrize("config", [ReplicaConfig(), TREE], ids=["direct", "tree"])


def write(cluster, agent, status, output):
    cluster.put_external(agent, "rds", check("probe", status, output))


def result(agent):
    record = agent.shown.rows().get(("external:rds", Kind.CHECK, "probe"))
    return record and (record.status, record.output)


@both_modes
def test_peers_get_the_status_first_and_the_writer_stores_only_the_whole_output(config):
    cluster = start(config)
    writer, reader, _ = cluster.agents
    at_writer, at_reader = results_seen(cluster, writer), results_seen(cluster, reader)
    for status, output in (
        (CRITICAL, PAGE),
        (CRITICAL, PAGE),
        (CRITICAL, PAGE + "2"),
        (PASSING, PAGE),
    ):
        write(cluster, writer, status, output)
        cluster.run(0.5)
    assert at_writer == [(CRITICAL, PAGE), (CRITICAL, PAGE + "2"), (PASSING, PAGE)]
    assert at_reader == [
        (CRITICAL, SHORTENED),
        (CRITICAL, PAGE),
        (CRITICAL, PAGE + "2"),
        (PASSING, SHORTENED),
        (PASSING, PAGE),
    ]


@both_modes
@pytest.mark.parametrize("size_bytes", [2000, 50_000])
def test_statuses_arrive_while_their_outputs_cannot(config, size_bytes):
    cluster = start(config)
    for agent in cluster.agents:
        agent.accepts_streams = False
    checks = [check(f"c{n}", CRITICAL, "x" * size_bytes) for n in range(100)]
    cluster.put_external(cluster.agents[0], "rds", *checks)
    cluster.run(0.5)
    for reader in cluster.agents[1:]:
        assert sum(f"(shortened from {size_bytes} bytes)" in one for one in outputs(reader)) == 100
    for agent in cluster.agents:
        agent.accepts_streams = True
    converge(cluster, limit_s=30.0)


@both_modes
def test_new_service_does_not_overtake_its_critical_check(config):
    cluster = start(config)
    writer, reader, _ = cluster.agents
    probe = replace(check("probe", CRITICAL, PAGE), service_id="db")
    cluster.put_external(writer, "rds", probe, service("db"))
    cluster.run_until(lambda: bool(reader.shown.services("external:rds")), limit_s=1.0)
    assert result(reader)[0] == CRITICAL


@pytest.mark.parametrize("writer_index", [0, 1])
def test_whole_output_loses_to_a_write_that_replaced_its_copy(writer_index):
    cluster = start(ReplicaConfig())
    writer, other = cluster.agents[writer_index], cluster.agents[1 - writer_index]
    # With a slow clock, the other agent's write is only one tick later than the copy.
    other.wall_offset_s = -60.0
    writer.accepts_streams = other.accepts_streams = False
    write(cluster, writer, CRITICAL, PAGE)
    cluster.run(0.1)
    assert result(other) == (CRITICAL, SHORTENED)
    write(cluster, other, PASSING, "ok")
    writer.accepts_streams = other.accepts_streams = True
    converge(cluster, limit_s=10.0)
    assert result(writer) == (PASSING, "ok")


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ((CRITICAL, PAGE), (PASSING, "ok"), [(PASSING, "ok")]),
        ((CRITICAL, "down"), (CRITICAL, PAGE), [(CRITICAL, SHORTENED), (CRITICAL, PAGE)]),
        ((CRITICAL, PAGE + "1"), (CRITICAL, PAGE), [(CRITICAL, SHORTENED), (CRITICAL, PAGE)]),
    ],
)
def test_only_the_last_write_of_a_batch_has_a_copy(first, second, expected):
    cluster = start(TREE)
    writer, reader, _ = cluster.agents
    seen = results_seen(cluster, reader)
    write(cluster, writer, *first)
    write(cluster, writer, *second)
    cluster.run(1.0)
    assert seen == expected


def test_another_agent_changes_only_the_output_without_a_copy():
    cluster = start(TREE)
    writer, other, reader = cluster.agents
    write(cluster, writer, CRITICAL, "down")
    cluster.run(1.0)
    seen = results_seen(cluster, reader)
    write(cluster, other, CRITICAL, PAGE)
    cluster.run(1.0)
    assert seen == [(CRITICAL, PAGE)]


def test_copy_that_does_not_fit_in_a_datagram_is_not_sent():
    cluster = start(TREE)
    writer, reader, _ = cluster.agents
    seen = results_seen(cluster, reader)
    cluster.put_external(writer, "rds", replace(check("probe", CRITICAL, PAGE), notes="n" * 800))
    cluster.run(1.0)
    assert seen == [(CRITICAL, PAGE)]


def test_copy_does_not_bring_back_a_deleted_check():
    cluster = start(ReplicaConfig())
    writer, deleter, reader = cluster.agents
    write(cluster, writer, CRITICAL, PAGE)
    deleter.wall_offset_s = 1.0
    cluster.delete_external(deleter, "rds", Kind.CHECK, "probe")
    converge(cluster, limit_s=10.0)
    assert reader.replica.external.winner(RecordKey("rds", Kind.CHECK, "probe")).raw is None


@both_modes
@pytest.mark.parametrize("seed", range(3))
def test_agents_converge_on_the_last_whole_result_despite_loss(config, seed):
    with scenario(seed):
        cluster, rng = Cluster(seed, config=config, link=LOSSY), Random(seed)
        cluster.start_many(5)
        converge(cluster, limit_s=30.0)
        for number in range(60):
            last = rng.choice([PASSING, CRITICAL]), str(number).ljust(rng.choice([9, 800, 3000]))
            write(cluster, rng.choice(cluster.agents), *last)
            cluster.run(rng.choice([0.002, 0.05]))
        converge(cluster, limit_s=60.0)
        assert result(cluster.agents[0]) == last


def test_output_that_fits_in_a_datagram_has_no_copy_in_a_small_pool():
    cluster = start(ReplicaConfig())
    seen = results_seen(cluster, cluster.agents[1])
    write(cluster, cluster.agents[0], CRITICAL, "x" * 700)
    cluster.run(1.0)
    assert seen == [(CRITICAL, "x" * 700)]


def test_whole_output_replaces_a_saved_copy_after_both_agents_crash():
    cluster = Cluster(1)
    agents = [cluster.start(name, saved={}) for name in ("writer", "reader")]
    converge(cluster, limit_s=10.0)
    for agent in agents:
        agent.accepts_streams = False
    write(cluster, agents[0], CRITICAL, PAGE)
    cluster.run(0.1)
    assert result(agents[1]) == (CRITICAL, SHORTENED)
    disks = [Disk(), Disk()]
    for agent, disk in zip(agents, disks, strict=True):
        disk.pull(agent)
        cluster.crash(agent)
    reader = cluster.restart(agents[1], saved=disks[1].content())
    assert result(reader) == (CRITICAL, SHORTENED)
    cluster.restart(agents[0], saved=disks[0].content())
    converge(cluster, limit_s=30.0)
    assert result(reader) == (CRITICAL, PAGE)
