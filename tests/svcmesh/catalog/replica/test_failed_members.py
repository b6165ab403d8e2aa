"""Agents that know different failed members agree, and still share those members' last writes."""

from functools import partial

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.digest import Digest, Item
from svcmesh.catalog.replica.failed_members import LATEST_REPORTED, OTHERS_REPORTED, FailedMembers
from svcmesh.catalog.replica.messages import Compare, Same, Summaries
from tests.svcmesh.catalog.replica import replicas
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service


def let_hosts_vanish(cluster, count):
    for first in range(0, count, 10):
        hosts = [cluster.start(f"gone{cluster.clock.now}-{first + n}") for n in range(10)]
        cluster.run(1.0)
        for host in hosts:
            cluster.crash(host)
    cluster.run(1.0)


def record_messages(cluster):
    sent = []
    cluster.watchers.append(
        lambda _, effect: isinstance(effect, SendCatalog) and sent.append(effect)
    )
    return sent


def ignore_live_fingerprint(agent):
    """Make `agent` compare failed members too, in the rounds that its peers start."""
    handle = agent.replica.handle_envelope

    def handle_envelope(envelope, **arguments):
        if isinstance(envelope.message, Compare):
            envelope = replace(envelope, message=replace(envelope.message, live_fingerprint=None))
        return handle(envelope, **arguments)

    agent.replica.handle_envelope = handle_envelope


def test_agent_that_joined_after_failures_agrees_without_summaries_while_records_change():
    cluster = Cluster(1)
    old = cluster.start("old")
    let_hosts_vanish(cluster, 20)
    new = cluster.start("new")
    cluster.run(5.0)
    sent = record_messages(cluster)
    for version in range(20):
        cluster.put(old, service("web", version))
        cluster.run(0.5)
    assert old.replica.fingerprint != new.replica.fingerprint
    assert (old.replica.agrees, new.replica.agrees) == (True, True)
    assert not [one for one in sent if isinstance(one.envelope.message, Summaries)]
    assert max(len(one.payload) for one in sent) < cluster.config.datagram_bytes_max


def test_partial_catalogs_with_different_failed_members_agree_without_summaries(monkeypatch):
    monkeypatch.setattr(replicas, "Replica", partial(replicas.Replica, servers=["s1"]))
    cluster = Cluster(1)
    old, gone = cluster.start("old", expects_peers=True), cluster.start("gone")
    cluster.run(5.0)
    cluster.crash(gone)
    new = cluster.start("new")
    cluster.run(15.0)
    sent = record_messages(cluster)
    cluster.run(10.0)
    assert (old.replica.is_partial, new.replica.is_partial) == (True, True)
    assert old.replica.fingerprint != new.replica.fingerprint
    assert {type(one.envelope.message) for one in sent} == {Compare, Same}


def test_agents_that_know_the_same_failed_members_report_none():
    cluster = Cluster(1)
    cluster.start_many(2)
    let_hosts_vanish(cluster, 10)
    sent = record_messages(cluster)
    cluster.run(10.0)
    replies = {one.envelope.message for one in sent if isinstance(one.envelope.message, Same)}
    assert {reply.failed for reply in replies} == {()}


@pytest.mark.parametrize(("later_failures", "limit_s"), [(0, 8.0), (30, 30.0)])
def test_last_write_of_a_host_that_died_during_a_partition_reaches_the_other_side(
    later_failures, limit_s
):
    cluster = Cluster(1)
    owner, informed, other, neighbor = cluster.start_many(4, service("web", 1))
    let_hosts_vanish(cluster, 20)
    cluster.partition([owner, informed], [other, neighbor])
    cluster.put(owner, service("web", 2))
    cluster.run(1.0)
    cluster.crash(owner)
    let_hosts_vanish(cluster, later_failures)
    cluster.run(120.0)
    assert other.shown.services("n0") == {"web": 1}
    cluster.heal()
    cluster.run_until(lambda: other.shown.services("n0") == {"web": 2}, limit_s=limit_s)


def test_recovered_member_is_compared_again():
    cluster = Cluster(1)
    one, _, away = cluster.start_many(3)
    converge(cluster, limit_s=5.0)
    cluster.partition(cluster.agents[:2], [away])
    cluster.run(5.0)
    cluster.heal()
    cluster.run(5.0)
    sent = record_messages(cluster)
    cluster.run(4.0)
    messages = [effect.envelope.message for effect in sent]
    compared = {each.live_fingerprint for each in messages if isinstance(each, Compare)}
    assert compared == {one.replica.fingerprint}


def test_peer_that_compares_failed_members_too_is_not_reported_as_different():
    cluster = Cluster(1)
    agents = [cluster.start("old")]
    let_hosts_vanish(cluster, 10)
    agents.append(cluster.start("new"))
    for agent in agents:
        ignore_live_fingerprint(agent)
    for version in range(20):
        cluster.put(agents[0], service("web", version))
        cluster.run(0.5)
    assert [agent.replica.agrees for agent in agents] == [True, True]


def many_failed():
    """Return the tracker and the IDs of its members, in the order of their failures."""
    failed, ids = FailedMembers(), [f"n{number}" for number in range(5 * OTHERS_REPORTED)]
    for node_id in ids:
        failed.put(node_id, 1)
    return failed, ids


def test_each_report_has_the_latest_failures_and_rotates_through_older_ones():
    failed, ids = many_failed()
    reports = [failed.next_report() for _ in range(5)]
    assert set().union(*reports) == set(ids)
    for report in reports:
        assert set(ids[-LATEST_REPORTED:]) <= set(report)
        assert len(set(report)) == len(report) <= LATEST_REPORTED + OTHERS_REPORTED


@pytest.mark.parametrize(("value", "is_reported"), [(1, False), (2, True)])
def test_failed_member_is_reported_out_of_turn_only_if_its_records_changed(value, is_reported):
    failed, ids = many_failed()
    failed.put(ids[2 * OTHERS_REPORTED], value)
    assert (ids[2 * OTHERS_REPORTED] in failed.next_report()) is is_reported


def test_live_hashes_leave_out_exactly_the_members_that_are_still_failed():
    failed, everything, live = FailedMembers(), Digest(), Digest()
    for node_id, value in (("a", 1), ("b", 2), ("c", 4), ("a", 8)):
        everything.put(Item(False, node_id, 0), value)
        failed.put(node_id, value)
    failed.drop("c")
    live.put(Item(False, "c", 0), 4)
    assert failed.live_buckets(everything) == tuple(live.buckets)
    assert failed.live_total(everything) == live.total
    assert sorted(failed.next_report()) == ["a", "b"]
