"""The choice of the members that relay an indirect ping."""

import pytest

from gossip.swim.piggyback import PacketBuilder
from gossip.swim.relays import note_ack, ping_indirectly
from gossip.types import SeqNo
from gossip.wire.messages import IndirectPing
from tests.gossip.machines import NON_MEMBER, address, alive, name
from tests.gossip.swim.bench import STATES, SwimBench, addressed, speaking


def ask(bench, count, neighbors=()):
    """Ping m1 indirectly. Return the relays' addresses and requests, and the expected nacks."""
    effects = []
    packets = PacketBuilder(bench.context, bench.user_rumors, room_bytes=1000, emit=effects.append)
    nackers = ping_indirectly(
        bench.context,
        packets,
        bench.entry(1),
        SeqNo(7),
        count=count,
        neighbors=[bench.entry(number) for number in neighbors],
    )
    return addressed(IndirectPing, effects), [relay.address for relay in nackers]


def relays(bench, count=3, neighbors=()):
    return [to for to, _ in ask(bench, count, neighbors)[0]]


@pytest.mark.parametrize(("count", "expected"), [(1, 1), (3, 3), (5, 3)])
def test_number_of_relays_is_limited_by_the_caller_and_by_indirect_count(count, expected):
    assert len(set(relays(SwimBench(8), count))) == expected


@pytest.mark.parametrize("remembered", [1, 3, 4, 5, 6])
def test_only_other_alive_members_relay_even_if_another_relayed_an_ack_before(remembered):
    bench = SwimBench(7, ring_pings=True)
    note_ack(bench.context, name(9), address(remembered))
    bench.put(6, "reaped")
    for number, state in enumerate(STATES, 2):
        bench.put(number, state)
    assert sorted(relays(bench)) == [address(2), address(7)]


@pytest.mark.parametrize(
    ("ring_pings", "count", "is_always_used"),
    [(True, 2, True), (True, 1, False), (False, 2, False)],
)
def test_with_the_ring_the_relay_that_delivered_an_ack_is_one_of_several(
    ring_pings, count, is_always_used
):
    bench = SwimBench(5, ring_pings=ring_pings)
    for source in address(2), address(1), NON_MEMBER:
        note_ack(bench.context, name(1), source)
    choices = [relays(bench, count) for _ in range(20)]
    assert all(len(set(chosen)) == count for chosen in choices)
    assert all(address(2) in chosen for chosen in choices) is is_always_used


def test_one_neighbor_is_added_unless_the_random_relays_include_one():
    bench = SwimBench(8)
    neighbors = {address(2), address(3)}
    choices = [relays(bench, neighbors=[2, 3]) for _ in range(40)]
    assert {len(chosen) for chosen in choices} == {3, 4}
    for chosen in choices:
        assert neighbors.intersection(chosen)
        assert (len(chosen) == 4) == neighbors.isdisjoint(chosen[:3])


def test_neighbor_does_not_relay_if_indirect_pings_are_turned_off():
    assert relays(SwimBench(8, indirect_count=0), neighbors=[2]) == []


def test_neighbor_does_not_relay_if_it_is_the_target_or_suspect():
    bench = SwimBench(4)
    bench.put(2, "suspect")
    assert sorted(relays(bench, neighbors=[1, 2])) == [address(3), address(4)]


@pytest.mark.parametrize(
    ("lifeguard", "pmax", "nack"), [(True, 4, True), (True, 3, False), (False, 4, False)]
)
def test_nack_is_expected_only_with_lifeguard_and_from_a_relay_that_supports_it(
    lifeguard, pmax, nack
):
    bench = SwimBench(1, lifeguard=lifeguard)
    bench.receive(alive(2, vsn=speaking(pmax)))
    [(_, request)], nackers = ask(bench, 3)
    assert (request.nack, nackers) == (nack, [address(2)] * nack)
