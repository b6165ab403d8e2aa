"""When failed peers are redialed, and which responding hosts are accepted as those peers."""

from random import Random

import pytest

from gossip.config import SerfConfig, SwimConfig
from gossip.serf.events import PeerFound, PeerReplaced
from gossip.serf.failed_peers import COHORT_S, SWEEP_AFTER_S, FailedPeers
from gossip.swim.effects import OpenPushPull
from gossip.swim.extensions.boundary import TemporaryRefusal
from gossip.types import MemberState, Peer
from gossip.wire.messages import PushPull
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import (
    Bench,
    address,
    alive,
    dead,
    name,
    node,
    of_type,
)

QUIET = SwimConfig(push_pull_interval_s=0)


def host(number, identity="old", **fields):
    return node(number, 2)._replace(meta=encode_tags({"id": identity}), **fields)


def redialing(*, is_reaped=False, **options):
    """Return a member that lists m2 and has begun to redial m1, and the effects of that."""
    serf = SerfConfig(reap_interval_s=1, reconnect_timeout_s=0.5)
    bench = Bench(identity_tag="id", swim=QUIET, serf=serf, **options)
    for number in (1, 2):
        bench.receive(alive(number, tags={"id": "old"}))
    bench.receive(dead("m1", 1, "m2"))
    bench.run_for(1 if is_reaped else 0)
    bench.machine.reconnect(["m1"], now=bench.now)
    return bench, bench.run_for(0)


def answer(bench, effects, nodes):
    while dials := of_type(OpenPushPull, effects):
        reply = PushPull(False, tuple(nodes))
        effects = bench.machine.handle_push_pull_reply(dials[0].stream_id, reply, now=bench.now)
    return [*map(type, of_type(PeerFound | PeerReplaced, effects))]


@pytest.mark.parametrize("is_reaped", [False, True])
@pytest.mark.parametrize(
    ("nodes", "events", "is_merged"),
    [
        ([host(1)], [PeerFound], True),
        ([host(1, "new"), host(2)], [PeerFound], True),
        ([host(1, name="renamed"), host(2)], [], True),
        ([host(1, "new")], [PeerReplaced], False),
        ([host(1, "new"), host(2, "new")], [PeerReplaced], False),
        ([host(1, port=9)], [], False),
        ([host(1, state=MemberState.DEAD)], [], False),
    ],
)
def test_pool_is_merged_only_if_a_known_host_is_alive_in_it(nodes, events, is_merged, is_reaped):
    bench, effects = redialing(is_reaped=is_reaped)
    assert answer(bench, effects, [*nodes, host(3)]) == events
    assert (bench.machine.member("m3") is not None) == is_merged
    assert bool(bench.machine.failed_peers()) == (events == [PeerReplaced])


@pytest.mark.parametrize(
    ("nodes", "reason", "is_redialed"),
    [
        ([host(1)], "no", False),
        ([host(1)], TemporaryRefusal("no"), True),
        ([host(1, name="stranger")], TemporaryRefusal("no"), False),
    ],
)
def test_rejected_pool_is_not_merged_and_only_a_temporary_refusal_keeps_a_known_host(
    nodes, reason, is_redialed
):
    bench, effects = redialing(admit_pool=lambda _, is_reconnect: reason if is_reconnect else None)
    assert answer(bench, effects, [*nodes, host(3)]) == []
    assert bench.machine.member("m3") is None
    assert bool(bench.machine.failed_peers()) is is_redialed


@pytest.mark.parametrize("is_leaving", [False, True])
def test_peer_that_refuses_is_redialed_until_the_local_member_leaves(is_leaving):
    bench, effects = redialing()
    [dial] = of_type(OpenPushPull, effects)
    bench.record(bench.machine.handle_stream_failed(dial.stream_id, "refused", now=bench.now))
    if is_leaving:
        bench.machine.leave(now=bench.now)
    assert bool(of_type(OpenPushPull, bench.run_for(2))) != is_leaving
    assert of_type(PeerFound, bench.effects) == []


@pytest.mark.parametrize("seed", range(5))
def test_failure_starts_the_initial_reconnect_rate_at_once(seed):
    bench = Bench(members=2, swim=QUIET, seed=seed)
    for incarnation in (1, 2):
        bench.run_for(31)
        bench.receive(dead("m1", incarnation, "m2"))
        # Two members share 20 attempts per 30 s, with a jitter of 50%.
        assert {dial.to for dial in of_type(OpenPushPull, bench.run_for(4.7))} == {address(1)}
        bench.receive(alive(1, incarnation + 1))


def test_leave_does_not_shorten_a_pause_that_a_failure_has_shortened():
    bench = Bench(members=10, swim=QUIET)
    bench.receive(dead("m1", 1, "m2"))
    for number in range(11, 16):
        bench.run_for(1)
        bench.receive(alive(number))
        bench.receive(dead(name(number), 1, name(number)))
    # The failure has halved the first pause of 30 s.
    assert of_type(OpenPushPull, [*bench.effects, *bench.run_for(9)]) == []
    assert of_type(OpenPushPull, bench.run_for(2))


def test_loss_of_many_peers_causes_about_one_attempt_a_second():
    bench, dials = Bench(members=60, swim=QUIET), []
    for number in range(1, 61):
        bench.receive(dead(name(number), 1, "m99"))
        dials += of_type(OpenPushPull, bench.run_for(0.25))
    assert 3 <= len(dials) <= 15


@pytest.mark.parametrize("has_left", [True, False])
def test_frequent_departures_do_not_multiply_the_rate_for_an_old_peer(has_left):
    bench, dials = Bench(members=3, swim=QUIET), []
    bench.receive(dead("m1", 1, "m2"))
    bench.run_for(120)
    for number in range(4, 204):
        bench.receive(alive(number))
        bench.receive(dead(name(number), 1, name(number) if has_left else "m2"))
        dials += of_type(OpenPushPull, bench.run_for(1))
    # From 120 to 320 s after its failure, this member's third of the attempts is 6.5.
    assert sum(dial.to == address(1) for dial in dials) <= 9


@pytest.mark.parametrize(
    ("joiner", "interval_s", "is_dialed"), [(1, 3600, True), (3, 3600, False), (1, 7, True)]
)
def test_returning_peer_hastens_the_next_attempt_but_a_new_member_does_not(
    joiner, interval_s, is_dialed
):
    bench = Bench(members=2, swim=QUIET, serf=SerfConfig(reconnect_interval_s=interval_s))
    for message in dead("m1", 1, "m9"), dead("m2", 1, "m9"), alive(joiner, 2):
        bench.receive(message)
    dials = of_type(OpenPushPull, bench.run_for(min(interval_s, SWEEP_AFTER_S)))
    assert any(dial.to != address(joiner) for dial in dials) == is_dialed


def test_adding_known_peers_skips_listed_members_and_keeps_known_addresses():
    known, new = Peer("m2", address(2)), Peer("m3", address(3))
    bench = Bench(members=1, known_peers=[known])
    bench.machine.add_known_peers([Peer("m1", address(8)), Peer("m2", address(9)), new], now=0)
    assert bench.machine.failed_peers() == [known, new]


def test_adding_known_peers_includes_members_that_have_been_failed_since_before_a_restart():
    before, bench = Bench(members=3), Bench(members=0)
    for peer in "m1", "m2", "m3":
        before.receive(dead(peer, 1, "m9"))
    bench.machine.recall_failed(before.machine.failed())
    bench.machine.force_leave("m2", prune=False, now=0)
    for message in alive(3, 2), dead("m3", 2, "m9"):
        bench.receive(message)
    bench.machine.forget_peers(["m3"])
    bench.machine.add_known_peers(before.machine.peers(), now=0)
    assert bench.machine.failed_peers() == [Peer("m1", address(1))]


def test_failed_peer_replaces_those_with_its_name_or_its_address():
    peers = FailedPeers(size_max=9)
    for peer, number in ("a", 1), ("b", 2), ("a", 2), ("c", 1):
        peers.add(peer, address(number), now=0)
    assert [*peers] == [("a", address(2)), ("c", address(1))]


def test_cohort_is_tried_once_gossip_has_had_its_time_since_the_first_return():
    peers, rng = FailedPeers(size_max=9), Random(1)
    for number, lost_at in enumerate([0, 0, 0, 0, COHORT_S, COHORT_S + 1]):
        peers.add(name(number), address(number), now=lost_at)

    def planned(now):
        peer, _ = peers.plan(present=10**9, interval_s=30, rng=rng, now=now)
        return peer and peer.name

    for number in (0, 1):
        peers.mark_returned(name(number), address(number), now=100 + number)
    assert (planned(99 + SWEEP_AFTER_S), planned(100 + SWEEP_AFTER_S)) == (None, "m4")
    peers.forget("m3")
    assert (planned(200), planned(201)) == ("m2", None)


@pytest.mark.parametrize(("count", "mean_s"), [(0, 30), (1, 1.5), (9, 1)])
def test_pause_between_attempts_is_random_around_a_bounded_mean(count, mean_s):
    peers, rng = FailedPeers(size_max=9), Random(1)
    for number in range(count):
        peers.add(name(number), address(number), now=0)
    pauses = [peers.plan(present=1, interval_s=30, rng=rng, now=1)[1] for _ in range(20)]
    assert 0.5 * mean_s <= min(pauses) < mean_s < max(pauses) <= 1.5 * mean_s


def test_requested_peers_are_redialed_first_and_once_each():
    bench = Bench(swim=QUIET, known_peers=[Peer(name(n), address(n)) for n in range(50)])
    bench.machine.reconnect(["m7", "m8", "m7"], now=bench.now)
    dials = of_type(OpenPushPull, bench.run_for(1))
    assert sorted(dial.to for dial in dials) == [address(7), address(8)]
