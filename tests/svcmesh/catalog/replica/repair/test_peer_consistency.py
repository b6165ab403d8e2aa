"""Tracking of differences and lag, with constructed summaries and with simulated agents."""

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.digest import Item, bucket_of
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.external.store import CONTENT
from svcmesh.catalog.replica.messages import Summary
from svcmesh.catalog.replica.repair.peer_consistency import (
    ConsistencyTracker,
    Difference,
    Version,
    item_of,
)
from svcmesh.simulate.network import Link
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.local_states import ALL_BUCKETS
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import service

N1 = Item(False, "n1", 0)


def have(through: int, *, epoch: int = 1, hash: int = 0) -> Summary:
    return Summary(False, Origin(NodeId("n1"), epoch), through, 0, hash or through, 0)


def compared(
    subject: ConsistencyTracker, ours: Summary | None, theirs: Summary | None, now: float
) -> None:
    subject.note_different("peer", [bucket_of(item_of(ours or theirs))], now=now)
    mine, other = ([one] if one is not None else [] for one in (ours, theirs))
    subject.note_versions("peer", ALL_BUCKETS, mine, other, now=now)


def difference(subject: ConsistencyTracker) -> Difference:
    (found,) = subject.peers["peer"].differences.values()
    return found


def always(_: Item, __: Version) -> bool:
    return True


def test_a_peer_that_agrees_has_no_differences() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(2), 5.0)
    subject.note_same("peer", now=6.0)
    assert subject.peers["peer"].differences == {}
    assert subject.peers["peer"].since_at == 6.0
    subject.note_same("peer", now=9.0)
    assert (subject.peers["peer"].since_at, subject.peers["peer"].compared_at) == (6.0, 9.0)


def test_side_with_the_lower_version_is_behind() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(2), 5.0)
    assert difference(subject).we_lack
    compared(subject, have(9, epoch=2), have(30, epoch=1), 6.0)
    assert not difference(subject).we_lack
    compared(subject, None, have(1), 7.0)
    assert difference(subject) == Difference(N1, Version(0, 0), Version(1, 1), Version(1, 1), 7.0)


def test_lag_is_measured_from_the_oldest_missing_version() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(5), 10.0)
    compared(subject, have(3), have(8), 11.0)
    assert (difference(subject).since_at, subject.lag_s(always, now=12.0)) == (10.0, 2.0)
    # Sequence 5 has arrived, and 9 has been missing only since now.
    compared(subject, have(5), have(9), 13.0)
    assert (difference(subject).since_at, subject.lag_s(always, now=14.0)) == (13.0, 1.0)


def test_peer_lag_is_measured_from_its_first_missing_version() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(5), have(1), 10.0)
    compared(subject, have(8), have(4), 11.0)
    assert difference(subject).since_at == 10.0
    compared(subject, have(9), have(6), 12.0)
    assert difference(subject).since_at == 12.0


def test_local_lag_includes_only_versions_still_missing() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(5), 10.0)
    assert subject.lag_s(lambda item, wanted: item == N1 and wanted == (1, 5), now=12.0) == 2.0
    assert subject.lag_s(lambda *_: False, now=12.0) == 0.0
    compared(subject, have(5), have(1), 13.0)
    assert subject.lag_s(always, now=20.0) == 0.0


def test_equal_versions_with_different_content_are_a_difference() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(5, hash=1), have(5, hash=2), 10.0)
    assert subject.lag_s(lambda *_: False, now=12.0) == 2.0
    compared(subject, have(5, hash=2), have(5, hash=2), 13.0)
    assert subject.peers["peer"].differences == {}


def test_external_records_are_compared_by_content_hash() -> None:
    subject = ConsistencyTracker()
    ours, theirs = (Summary(True, CONTENT, version, 0, content, 0) for version, content in
                    ((7, 1), (7, 2)))  # fmt: skip
    compared(subject, ours, theirs, 10.0)
    assert (difference(subject).ours, difference(subject).theirs) == ((0, 0), (0, 0))
    compared(subject, ours, ours, 11.0)
    assert subject.peers["peer"].differences == {}


def test_difference_lasts_from_the_first_comparison_that_found_it_to_the_latest() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(5), 10.0)
    compared(subject, have(1), have(6), 25.0)
    assert difference(subject).lasted_s == 15.0


def test_old_disagreement_is_forgotten_but_an_agreement_is_not() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(1), have(5), 10.0)
    subject.note_same("other", now=10.0)
    subject.expire(now=300.0)
    assert set(subject.peers) == {"peer", "other"}
    subject.expire(now=320.0)
    assert set(subject.peers) == {"other"}


def test_differences_per_peer_are_bounded() -> None:
    subject = ConsistencyTracker()
    subject.note_different("peer", [bucket_of(N1)], now=1.0)
    theirs = [Summary(False, Origin(NodeId(f"n{n}"), 1), 1, 0, 1, 0) for n in range(1000)]
    subject.note_versions("peer", ALL_BUCKETS, [], theirs, now=1.0)
    assert len(subject.peers["peer"].differences) == 64


def test_lost_broadcast_causes_lag_until_repaired() -> None:
    cluster = Cluster(1)
    one, other = cluster.start_many(2, service("web"))
    converge(cluster, limit_s=5.0)
    cluster.run(3.0)
    assert [agent.replica.agrees for agent in cluster.agents] == [True, True]
    cluster.network.link = Link(loss=1.0)
    cluster.put(other, service("web", 2))
    cluster.run(0.1)
    cluster.network.link = Link()
    lags_s = set()
    for _ in range(4000):
        cluster.run(0.001)
        lags_s.add(one.replica.lag_s(now=cluster.clock.now))
    # Anti-entropy starts within about a second and then takes a few round trips.
    assert 0.0 in lags_s
    assert 0.0 < max(lags_s) < 0.5
    assert one.replica.lag_s(now=cluster.clock.now) == 0.0
    assert [agent.replica.agrees for agent in cluster.agents] == [True, True]


def test_a_peer_that_was_behind_is_compared_again_soon() -> None:
    cluster = Cluster(3)
    cluster.start_many(24, service("web"))
    converge(cluster, limit_s=5.0)
    cluster.run(30.0)
    writer = cluster.agents[0]
    cluster.network.link = Link(loss=1.0)
    cluster.put(writer, service("web", 2))
    cluster.run(0.1)
    cluster.network.link = Link()
    # With random peers alone, twelve agents would take most of a minute to meet again.
    cluster.run_until(lambda: all(agent.replica.agrees for agent in cluster.agents), limit_s=25.0)


def test_peers_that_have_not_been_compared_are_listed_too() -> None:
    cluster = Cluster(1)
    one, other = cluster.start_many(2)
    assert one.replica.peers in ({}, {other.name: None})
    cluster.run(5.0)
    assert set(one.replica.peers) == {other.name}
    cluster.leave(other)
    cluster.run(2.0)
    assert one.replica.peers == {}
    assert one.replica.agrees is True


def test_external_writes_that_have_arrived_since_a_comparison_are_no_lag() -> None:
    subject, writer = ConsistencyTracker(), Origin(NodeId("n1"), 1)
    for step in range(20):
        ours, theirs = (
            [
                Summary(True, writer, through, 0, 0, 0),
                Summary(True, CONTENT, through, 0, through, 0),
            ]
            for through in (step + 1, step + 2)
        )
        subject.note_versions("peer", ALL_BUCKETS, ours, theirs, now=float(step))
    assert subject.lag_s(lambda *_: False, now=20.0) == 0.0
    assert difference(subject).lasted_s == 0.0


def test_disagreement_lasts_from_its_first_comparison_until_no_difference_is_left() -> None:
    subject = ConsistencyTracker()
    subject.note_same("peer", now=1.0)
    subject.note_different("peer", range(3), now=2.0)
    assert not subject.peers["peer"].agrees
    subject.note_versions("peer", ALL_BUCKETS, [have(1)], [have(2)], now=3.0)
    peer = subject.peers["peer"]
    assert (peer.agrees, peer.since_at, peer.differing_buckets) == (False, 2.0, 3)
    subject.note_versions("peer", ALL_BUCKETS, [have(2)], [have(2)], now=4.0)
    assert (subject.peers["peer"].agrees, subject.peers["peer"].since_at) == (True, 4.0)
    subject.forget("peer")
    assert not subject.peers


def test_lag_is_that_of_the_peer_whose_version_has_been_missing_longest() -> None:
    subject = ConsistencyTracker()
    for peer, now in (("first", 1.0), ("second", 5.0)):
        subject.note_versions(peer, ALL_BUCKETS, [have(1)], [have(2)], now=now)
    assert subject.lag_s(always, now=10.0) == 9.0


def test_lag_starts_again_when_the_other_side_is_behind() -> None:
    subject = ConsistencyTracker()
    compared(subject, have(9), have(1), 10.0)
    compared(subject, None, have(1), 11.0)
    assert difference(subject).since_at == 11.0


def test_each_run_of_an_external_writer_is_compared_separately() -> None:
    subject = ConsistencyTracker()
    first, second = (Summary(True, Origin(NodeId("n1"), epoch), 1, 0, 0, 0) for epoch in (1, 2))
    subject.note_versions("peer", ALL_BUCKETS, [second], [first, second], now=1.0)
    assert difference(subject).item == Item(True, "n1", 1)


def test_external_content_differs_if_only_one_side_has_any_and_for_as_long_as_it_does() -> None:
    content = Summary(True, CONTENT, 7, 0, 1, 0)
    for ours, theirs in ((content, None), (None, content)):
        subject = ConsistencyTracker()
        for now in (10.0, 11.0):
            compared(subject, ours, theirs, now)
        assert subject.lag_s(lambda *_: False, now=12.0) == 2.0


def test_rechecks_alternate_between_reachable_peers_and_are_limited_per_disagreement() -> None:
    subject = ConsistencyTracker()
    reachable = ["a", "b", "equal"]
    subject.note_same("equal", now=0.0)
    chosen = []
    for second in range(7):
        for peer in ("firewalled", "a", "b"):
            subject.note_different(peer, [0], now=second)
        chosen.append(subject.take_recheck(reachable))
    assert chosen == ["a", "b", "a", "b", "a", "b", None]
    subject.note_same("b", now=8.0)
    subject.note_different("b", [0], now=9.0)
    assert subject.take_recheck(reachable) == "b"


def test_all_agents_report_agreement_soon_after_a_repair() -> None:
    cluster = Cluster(1)
    cluster.start_many(24, service("web"))
    converge(cluster, limit_s=10.0)
    cluster.network.link = Link(loss=1.0)
    for agent in cluster.agents:
        cluster.put(agent, service("web", 2))
    cluster.run(0.1)
    cluster.network.link = Link()
    converge(cluster, limit_s=20.0)
    assert not all(agent.replica.agrees for agent in cluster.agents)
    cluster.run(8.0)
    assert all(agent.replica.agrees for agent in cluster.agents)
