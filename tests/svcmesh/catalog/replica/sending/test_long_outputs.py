"""A check's status is published before its long output."""

from math import inf
from random import Random

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.sending import long_outputs
from svcmesh.catalog.replica.sending.long_outputs import (
    LONG_BYTES_IN_SMALL_POOL,
    LONG_BYTES_IN_TREE,
    PAUSE_S_PER_PEER,
    POOL_BYTES_PER_S,
    TURN_BYTES_MAX,
    TURN_BYTES_MIN,
    LongOutputs,
    has_long_output,
)
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.local_states import entry, page, tombstone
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


@pytest.mark.parametrize("config", [ReplicaConfig(), TREE], ids=["direct", "tree"])
def test_status_arrives_with_a_short_output_and_the_rest_follows(config):
    cluster = start(config)
    writer, reader, _ = cluster.agents
    seen = results_seen(cluster, reader)
    cluster.put(writer, check("c", CRITICAL, PAGE))
    cluster.run(0.1)
    cluster.put(writer, check("c", CRITICAL, PAGE))
    cluster.run(0.1)
    cluster.put(writer, check("c", CRITICAL, PAGE + "2"))
    cluster.run(0.5)
    assert seen == [(CRITICAL, SHORTENED), (CRITICAL, PAGE), (CRITICAL, PAGE + "2")]


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        (lambda cluster, agent: cluster.put(agent, check("c", PASSING, "ok")), (PASSING, "ok")),
        (lambda cluster, agent: cluster.delete(agent, Kind.CHECK, "c"), None),
    ],
    ids=["recovery", "deletion"],
)
def test_held_output_does_not_undo_a_later_write(write, expected):
    cluster = start(TREE)
    writer = cluster.agents[0]
    seen = results_seen(cluster, writer)
    cluster.put(writer, check("c", CRITICAL, PAGE))
    write(cluster, writer)
    cluster.run(5.0)
    assert seen == [(CRITICAL, SHORTENED), expected]


@pytest.mark.parametrize(("size", "output"), [(1, PAGE), (3, "x" * 700)])
def test_output_is_not_shortened_without_peers_or_if_it_fits_in_a_datagram(size, output):
    cluster = start(ReplicaConfig(), size)
    seen = results_seen(cluster, cluster.agents[0])
    cluster.put(cluster.agents[0], check("c", CRITICAL, output))
    assert seen == [(CRITICAL, output)]


def test_agents_share_one_rate_for_long_outputs_that_a_status_does_not_wait_for(monkeypatch):
    monkeypatch.setattr(long_outputs, "POOL_BYTES_PER_S", 10_000)
    monkeypatch.setattr(long_outputs, "PAUSE_S_PER_PEER", 0.2)
    cluster = start(TREE, 5)
    for agent in cluster.agents:
        cluster.put(agent, *(check(f"c{n}", CRITICAL, PAGE) for n in range(20)))
    cluster.run(5.0)
    cluster.put(cluster.agents[0], check("c", CRITICAL, "down"))
    cluster.run(0.25)
    shown = outputs(cluster.agents[1])
    assert "down" in shown
    assert shown.count(PAGE) + shown.count(SHORTENED) == 100
    assert 10 < shown.count(PAGE) < 50
    converge(cluster, limit_s=30.0)


def held_outputs(count=0, *, peers=2):
    """Return a tracker that holds `count` outputs, each as large as an agent's first turn."""
    held = LongOutputs(TREE, peer_count=lambda: peers, now=0.0, rng=Random(1))
    for number in range(count):
        held.hold(check(f"c{number}", CRITICAL, "x" * TURN_BYTES_MIN), None, now=0.0)
    return held


def note_broadcast(held, *entries):
    held.note_broadcast([replace(page("a", 0, 0), entries=entries)], now=0.0)


@pytest.mark.parametrize(
    ("peers", "bytes_max"), [(1, LONG_BYTES_IN_SMALL_POOL), (2, LONG_BYTES_IN_TREE)]
)
def test_output_is_long_above_a_size_in_bytes_that_depends_on_the_pool(peers, bytes_max):
    checks = [check("c", CRITICAL, "é" * (bytes_max // 2) + extra) for extra in ("", "x")]
    assert list(map(held_outputs(peers=peers).is_long, checks)) == [False, True]
    assert [has_long_output(entry(1, one)) for one in checks] == [peers == 1, True]


def test_turns_double_up_to_their_limit_and_start_small_again_after_a_pause():
    turn_max = TURN_BYTES_MAX // TURN_BYTES_MIN
    sizes = [min(2**turn, turn_max) for turn in range(7)]
    held = held_outputs(sum(sizes))
    turns = [held.take_turn(now=0.0) for _ in sizes]
    assert list(map(len, turns)) == sizes
    assert [one.id for turn in turns for one in turn] == [f"c{n}" for n in range(sum(sizes))]
    assert held.turn_at == inf
    for id in "ab":
        held.hold(check(id, CRITICAL, "x" * TURN_BYTES_MIN), None, now=0.0)
    assert len(held.take_turn(now=0.0)) == 1


def test_further_output_does_not_postpone_the_next_turn():
    held = held_outputs(1, peers=100)
    turn_at = held.turn_at
    assert 0 < turn_at <= 100 * PAUSE_S_PER_PEER
    held.hold(check("later", CRITICAL, PAGE), None, now=turn_at)
    assert held.turn_at == turn_at


def test_agent_waits_while_others_have_used_up_the_budget_and_then_takes_a_small_turn():
    held = held_outputs(5)
    held.take_turn(now=0.0)
    half = check("other", CRITICAL, "x" * POOL_BYTES_PER_S)
    note_broadcast(held, entry(1, half), entry(2, half))
    assert held.take_turn(now=0.0) == []
    assert held.turn_at > 1.0
    assert len(held.take_turn(now=held.turn_at)) == 1


def test_records_without_a_long_output_do_not_use_the_budget():
    held = held_outputs(1)
    note_broadcast(held, entry(1, service("a", padding_bytes=POOL_BYTES_PER_S)), tombstone(2, "b"))
    assert len(held.take_turn(now=0.0)) == 1
