"""Recovery of persisted external records after crashes and full cluster restarts.

The disk is modeled as an ordered list of writes. A crash preserves a prefix of that list.
"""

import zlib
from base64 import b64encode
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.records import Kind, QueryRecord
from svcmesh.catalog.replica.external.journal_format import replay_untrusted
from tests.support.sampling import sampled
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.journal_disk import FORGETFUL, Disk, externals
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster, scenario
from tests.svcmesh.catalog.replica.rows import node_record, service
from tests.svcmesh.queries.records import query_record

SEEDS = sampled(range(6), quick=2)


def test_records_and_queries_outlive_all_agents() -> None:
    cluster, disk = Cluster(1), Disk()
    agent = cluster.start("n0", saved={})
    record = query_record("web")
    cluster.put_external(agent, "db", node_record("db"), service("sql", 5), service("old", 6))
    cluster.put_external(agent, "", record)
    cluster.delete_external(agent, "db", Kind.SERVICE, "old")
    disk.pull(agent)
    again = cluster.restart(agent, saved=disk.content())
    assert externals(again) == {"sql": 5}
    bodies = dict(again.replica.external.live()).values()
    assert [body for body in bodies if isinstance(body, QueryRecord)] == [record]
    # Restoring records does not mark them as unsaved.
    assert not again.replica.external.has_unsaved
    cluster.put_external(again, "db", service("sql", 7))
    disk.pull(again)
    assert externals(cluster.restart(again, saved=disk.content())) == {"sql": 7}


def test_changes_are_not_tracked_without_persistence() -> None:
    cluster = Cluster(1)
    agent = cluster.start("n0")
    cluster.put_external(agent, "db", service("sql", 5))
    assert not agent.replica.external.has_unsaved


def churn(cluster: Cluster, agents: list[Agent], rng: Random, steps: int) -> None:
    for number in range(steps):
        writer = rng.choice([agent for agent in agents if agent.is_running])
        name = f"s{rng.randrange(5)}"
        if rng.random() < 0.4:
            cluster.delete_external(writer, "db", Kind.SERVICE, name)
        else:
            cluster.put_external(writer, "db", service(name, number))
        cluster.run(rng.choice([0.0, 0.01, 0.5]))


@pytest.mark.parametrize("seed", SEEDS)
def test_crash_at_any_write_is_repaired_without_resurrection(seed: int) -> None:
    with scenario(seed):
        rng = Random(seed)
        cluster, disk = Cluster(seed, config=FORGETFUL), Disk()
        one = cluster.start("n0", saved={})
        others = [cluster.start(f"n{n}") for n in (1, 2)]
        converge(cluster, limit_s=10.0)
        for _ in range(4):
            for _ in range(4):
                churn(cluster, [one, *others], rng, 8)
                disk.pull(one)
            cut = rng.randrange(len(disk.writes) + 1)
            # Converge first, so that no record exists only on the crashing agent.
            converge(cluster, limit_s=10.0)
            cluster.crash(one)
            # Sometimes wait long enough for the peers to purge tombstones.
            churn(cluster, others, rng, 8)
            cluster.run(rng.choice([1.0, 40.0]))
            converge(cluster, limit_s=10.0)
            expected = externals(others[0])
            kept = disk.content(cut)
            del disk.writes[cut:]
            one = cluster.restart(one, saved=kept)
            converge(cluster, limit_s=30.0)
            assert all(externals(agent) == expected for agent in (one, *others))


@pytest.mark.parametrize("seed", SEEDS)
def test_disks_are_merged_after_a_full_cluster_restart(seed: int) -> None:
    with scenario(seed):
        rng = Random(seed)
        cluster = Cluster(seed)
        agents = [cluster.start(f"n{n}", saved={}) for n in range(3)]
        disks = [Disk() for _ in agents]
        converge(cluster, limit_s=10.0)
        churn(cluster, agents, rng, 30)
        converge(cluster, limit_s=10.0)
        expected = externals(agents[0])
        for agent, disk in zip(agents, disks, strict=True):
            disk.pull(agent)
            cluster.crash(agent)
        agents = [
            cluster.restart(agent, saved=disk.content())
            for agent, disk in zip(agents, disks, strict=True)
        ]
        converge(cluster, limit_s=20.0)
        assert all(externals(agent) == expected for agent in agents)


@pytest.mark.parametrize("seed", SEEDS)
def test_stale_disk_causes_no_resurrection(seed: int) -> None:
    with scenario(seed):
        cluster, disk = Cluster(seed, config=FORGETFUL), Disk()
        one = cluster.start("n0", saved={})
        other = cluster.start("n1")
        converge(cluster, limit_s=10.0)
        cluster.put_external(other, "db", service("gone", 1), service("stays", 2))
        cluster.run(1.0)
        disk.pull(one)
        cluster.crash(one)
        cluster.delete_external(other, "db", Kind.SERVICE, "gone")
        cluster.run(100.0)
        one = cluster.restart(one, saved=disk.content())
        assert externals(one) == {"gone": 1, "stays": 2}
        converge(cluster, limit_s=20.0)
        assert externals(one) == externals(other) == {"stays": 2}


def test_records_from_a_disk_without_versions_are_replicated() -> None:
    cluster, disk = Cluster(1), Disk()
    one = cluster.start("n0", saved={})
    services = [service(f"s{number}", 1) for number in range(2200)]
    cluster.put_external(one, "db", node_record("db"), *services)
    # Overwrite every second record, leaving gaps in the sequence.
    cluster.put_external(one, "db", *(service(each.id, 2) for each in services[::2]))
    disk.pull(one)
    # Without saved versions, the log's completeness is unknown.
    left = replay_untrusted(disk.content()).content
    left.versions.clear()
    one = cluster.restart(one, saved=left.pack(after=0))
    two = cluster.start("n1")
    converge(cluster, limit_s=10.0)
    assert len(externals(one)) == 2200
    cluster.delete_external(two, "db", Kind.SERVICE, "s1")
    cluster.run(5.0)
    three = cluster.start("n2")
    converge(cluster, limit_s=10.0)
    cluster.run(5.0)
    assert externals(one) == externals(two) == externals(three)
    assert len({agent.replica.fingerprint for agent in (one, two, three)}) == 1


@given(st.sampled_from(["r1", "v1", "b1"]), st.binary(max_size=60))
def test_arbitrary_journal_value_is_decoded_or_counts_as_damage(name: str, raw: bytes) -> None:
    for value in raw, b64encode(raw), b64encode(zlib.compress(raw)):
        replay = replay_untrusted({name: value})
        assert replay.is_damaged or replay.content or not replay.is_appendable


def test_transaction_takes_effect_only_with_its_last_batch() -> None:
    cluster, disk = Cluster(1), Disk()
    agent = cluster.start("n0", saved={})
    for prefix in "ab":
        large = [service(f"{prefix}{n}", padding_bytes=900) for n in range(200)]
        cluster.put_external(agent, "db", *large)
        disk.pull(agent)
    replays = [replay_untrusted(disk.content(count)) for count in (1, 2, 3, 4)]
    assert [one.is_damaged for one in replays] == [True, False, False, False]
    assert [one.is_appendable for one in replays] == [False, True, False, True]
    assert [len(one.content.rows) for one in replays[1:]] == [200, 200, 400]


@pytest.mark.parametrize("forgets", [False, True])
def test_truncated_write_loses_no_record_that_peers_have(forgets: bool) -> None:
    cluster, disk = Cluster(3, config=FORGETFUL), Disk()
    one = cluster.start("n0", saved={})
    other = cluster.start("n1")
    converge(cluster, limit_s=10.0)
    cluster.put_external(one, "db", service("a", 1), service("b", 2), service("gone", 3))
    cluster.put_external(other, "db", service("c", 4), service("a", 5))
    cluster.run(1.0)
    disk.pull(one)
    first = len(disk.writes)
    cluster.delete_external(other, "db", Kind.SERVICE, "gone")
    cluster.put_external(one, "db", service("d", 6), service("b", 7))
    cluster.run(100.0 if forgets else 1.0)
    disk.pull(one)
    expected = {"a": 5, "b": 7, "c": 4, "d": 6}
    assert externals(other) == expected
    for count in range(0 if not forgets else first, len(disk.writes) + 1):
        one = cluster.restart(one, saved=disk.content(count))
        # Recovery must not need a full transfer unless tombstones were purged.
        rebuilds = one.replica.metrics["external_rebuilds"]
        converge(cluster, limit_s=20.0)
        assert externals(one) == externals(other) == expected, f"after {count} writes"
        if not forgets:
            assert one.replica.metrics["external_rebuilds"] == rebuilds == 0
            assert other.replica.metrics["external_rebuilds"] == 0
