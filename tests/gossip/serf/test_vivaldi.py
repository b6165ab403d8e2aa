"""Network coordinates: formulas, convergence and validation (11.1)."""

import sys
from math import dist, sqrt
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.serf.coordinates import Coordinates
from gossip.serf.vivaldi import (
    COMPONENT_S_MAX,
    ORIGIN,
    Vivaldi,
    distance_s,
    is_believable,
    raw_distance_s,
)
from gossip.swim.effects import MessageDropped
from gossip.types import MemberName
from gossip.wire.messages import Coordinate
from gossip.wire.serf_values import decode_coordinate_untrusted, encode_coordinate

PEER = MemberName("peer")


def at(x: float, *, height: float = 0.0, adjustment: float = 0.0) -> Coordinate:
    return Coordinate((x, 0, 0, 0, 0, 0, 0, 0), 0.5, adjustment, height)


class TestDistance:
    def test_distance_adds_both_heights(self) -> None:
        assert distance_s(at(0.010, height=0.001), at(0.030, height=0.002)) == 0.023

    def test_distance_includes_adjustments(self) -> None:
        assert distance_s(at(0.01, adjustment=0.002), at(0.03, adjustment=-0.003)) == 0.019

    def test_adjustments_are_ignored_if_the_result_is_negative(self) -> None:
        assert distance_s(at(0.01, adjustment=-1.0), at(0.04)) == 0.03

    def test_distance_is_truncated_to_nanoseconds(self) -> None:
        assert distance_s(at(0.0), at(0.0000000019)) == 0.000000001


class TestOneStep:
    """Against the formulas of the protocol document, worked out by hand."""

    def test_update_moves_away_from_a_peer_with_a_longer_rtt_than_estimated(self) -> None:
        vivaldi = Vivaldi(rng=Random(1))
        peer = Coordinate((0.03, 0.04, 0, 0, 0, 0, 0, 0), 0.5, 0.0, 1.0e-5)
        vivaldi.update(peer, 0.1)
        # d = 0.05002, w = 0.4998, q = 0.75; force = 0.25 q (0.1 - 0.05002) away from the peer.
        force = 0.25 * 0.75 * (0.1 - 0.05002)
        own = vivaldi.coordinate
        assert own.error == pytest.approx(0.25 * 0.75 * 0.4998 + 1.5 * (1 - 0.1875))
        height = 2.0e-5 * force / 0.05 + 1.0e-5
        x, y = -0.6 * force, -0.8 * force
        apart = sqrt((x - 0.03) ** 2 + (y - 0.04) ** 2)
        assert own.adjustment == pytest.approx((0.1 - apart - height - 1.0e-5) / 40)
        # Gravity is (distance to the origin / 150)^2, far below the tolerance.
        assert own.vec[:2] == pytest.approx((x, y), rel=1e-5)
        assert own.height == pytest.approx(height, rel=1e-4)

    def test_equal_coordinates_separate_in_a_random_direction(self) -> None:
        vivaldi = Vivaldi(rng=Random(1))
        vivaldi.update(ORIGIN, 0.1)
        moved = sqrt(sum(x * x for x in vivaldi.coordinate.vec))
        assert moved == pytest.approx(0.25 * 0.5 * (0.1 - 2.0e-5), rel=1e-4)


def test_coordinates_converge_to_predict_round_trip_times() -> None:
    # Nine members on a plane of 3 by 3, 10 ms apart, with 1 ms of access link each.
    rng = Random(7)
    places = [(x, y) for x in range(3) for y in range(3)]

    def rtt_s(a: int, b: int) -> float:
        (ax, ay), (bx, by) = places[a], places[b]
        return 0.010 * sqrt((ax - bx) ** 2 + (ay - by) ** 2) + 0.002

    members = [Vivaldi(rng=Random(number)) for number in range(9)]
    for _ in range(400):
        for number, member in enumerate(members):
            peer = rng.choice([other for other in range(9) if other != number])
            member.update(members[peer].coordinate, rtt_s(number, peer))
    errors = sorted(
        abs(distance_s(members[a].coordinate, members[b].coordinate) - rtt_s(a, b)) / rtt_s(a, b)
        for a in range(9)
        for b in range(a)
    )
    assert errors[len(errors) // 2] < 0.05
    assert errors[-1] < 0.3


def test_invalid_coordinate_is_reset() -> None:
    vivaldi = Vivaldi(rng=Random(1))
    # A nearby peer with a large height makes ours rise by force / distance.
    vivaldi.update(at(2.0e-6, height=1.0), 10.0)
    assert vivaldi.coordinate == ORIGIN


class Fixture:
    def __init__(self) -> None:
        self.dropped: list[MessageDropped] = []
        self.coordinates = Coordinates(rng=Random(1), emit=self.dropped.append)

    def ack(self, coordinate: Coordinate, rtt_s: float = 0.01) -> None:
        self.coordinates.handle_ack(PEER, encode_coordinate(coordinate), rtt_s)


class TestCache:
    def test_ack_updates_the_local_coordinate_and_caches_the_peers(self) -> None:
        fixture = Fixture()
        fixture.ack(at(0.02))
        assert fixture.coordinates.cached(PEER) == at(0.02)
        assert fixture.coordinates.own != ORIGIN
        decoded = decode_coordinate_untrusted(fixture.coordinates.ack_payload())
        assert decoded == fixture.coordinates.own

    def test_latency_filter_ignores_one_slow_ack(self) -> None:
        calm, disturbed = Fixture(), Fixture()
        for rtt_s, seen_s in ((0.01, 0.01), (0.01, 0.01), (0.01, 5.0), (0.01, 0.01)):
            calm.ack(at(0.02), rtt_s)
            disturbed.ack(at(0.02), seen_s)
        assert disturbed.coordinates.own == calm.coordinates.own

    def test_forget_removes_the_coordinate_and_latency_samples(self) -> None:
        fixture = Fixture()
        fixture.ack(at(0.02), 5.0)
        fixture.coordinates.forget(PEER)
        assert fixture.coordinates.cached(PEER) is None
        # If the 5.0 s sample had remained, the filter would pick it and move away from the peer.
        before = fixture.coordinates.own
        fixture.ack(at(0.02), 0.0)
        assert distance_s(fixture.coordinates.own, at(0.02)) < distance_s(before, at(0.02))

    @pytest.mark.parametrize(
        "absurd",
        [
            at(0.0)._replace(vec=(0.0,) * 7),
            at(0.0)._replace(vec=(0.0,) * 9),
            at(1e300),
            at(COMPONENT_S_MAX * 1.01),
            at(0.0, height=-0.1),
            at(0.0)._replace(error=-0.1),
            at(0.0, adjustment=1e9),
        ],
    )
    def test_out_of_range_coordinate_is_dropped(self, absurd: Coordinate) -> None:
        fixture = Fixture()
        fixture.ack(absurd)
        assert [drop.reason for drop in fixture.dropped] == ["serf-absurd-coordinate"]
        assert fixture.coordinates.own == ORIGIN
        assert fixture.coordinates.cached(PEER) is None

    @pytest.mark.parametrize("bad", [float("nan"), float("inf"), float("-inf")])
    def test_non_finite_coordinate_is_dropped(self, bad: float) -> None:
        fixture = Fixture()
        fixture.ack(at(bad))
        assert [drop.reason for drop in fixture.dropped] == ["bad-coordinate"]

    def test_unknown_payload_version_is_dropped(self) -> None:
        fixture = Fixture()
        fixture.coordinates.handle_ack(PEER, b"\x02\x80", 0.01)
        assert [drop.reason for drop in fixture.dropped] == ["bad-coordinate"]

    @pytest.mark.parametrize("rtt_s", [-0.001, 10.001])
    def test_a_round_trip_out_of_range_moves_nothing(self, rtt_s: float) -> None:
        fixture = Fixture()
        fixture.ack(at(0.02), rtt_s)
        assert fixture.coordinates.own == ORIGIN


numbers = st.floats(allow_nan=True, allow_infinity=True)
claims = st.builds(
    Coordinate, st.lists(numbers, min_size=8, max_size=8).map(tuple), numbers, numbers, numbers
)


@given(st.lists(st.tuples(claims, st.floats(0, 10)), max_size=20))
def test_local_coordinate_stays_valid_for_any_peer_input(
    acks: list[tuple[Coordinate, float]],
) -> None:
    fixture = Fixture()
    for coordinate, rtt_s in acks:
        fixture.ack(coordinate, rtt_s)
        assert is_believable(fixture.coordinates.own)


def pushed(own, other, force):
    """Apply a force to `own`, away from `other`, as the protocol document describes it."""
    share = force / dist(own.vec, other.vec)
    vec = tuple(x + (x - y) * share for x, y in zip(own.vec, other.vec, strict=True))
    return own._replace(vec=vec, height=max(1e-5, own.height + (own.height + other.height) * share))


@pytest.mark.parametrize(
    ("own", "peer", "rtt_s"),
    [
        (at(5, height=1, adjustment=0.5), at(3, height=1), 9),
        (at(5, height=1, adjustment=-9), at(3, height=1), 9),
        (at(5, height=0.1), at(3, height=2), 0),
        (at(0.1)._replace(error=0), at(40)._replace(error=0), 1),
        (at(50, height=20), at(49), 10),
    ],
    ids=["ordinary", "negative estimate", "zero round trip", "no errors", "far away"],
)
def test_update_matches_the_plain_formulas(own, peer, rtt_s):
    vivaldi = Vivaldi(rng=Random(1))
    vivaldi.coordinate = own
    vivaldi.update(peer, rtt_s)

    rest_s, confidence = max(rtt_s, 1e-6), own.error / max(own.error + peer.error, 1e-6)
    weight, miss_s = 0.25 * confidence, rest_s - distance_s(own, peer)
    error = min(1.5, weight * abs(miss_s) / rest_s + own.error * (1 - weight))
    own = pushed(own, peer, weight * miss_s)
    own = own._replace(error=error, adjustment=(rtt_s - raw_distance_s(own, peer)) / 40)
    own = pushed(own, ORIGIN, -((distance_s(own, ORIGIN) / 150) ** 2))
    assert vivaldi.coordinate.vec == pytest.approx(own.vec)
    assert vivaldi.coordinate[1:] == pytest.approx(own[1:])


@pytest.mark.parametrize("value", [-60.1, -60, -0.1, 0, 60, 60.1, float("nan")])
def test_each_part_of_a_coordinate_has_its_own_range(value):
    for part in {"vec": (50, *[value] * 2, *[0] * 5)}, {"adjustment": value}:
        assert is_believable(ORIGIN._replace(**part)) == (abs(value) <= 60)
    for part in {"error": value}, {"height": value}:
        assert is_believable(ORIGIN._replace(**part)) == (0 <= value <= 60)


@pytest.mark.parametrize(("rtt_s", "dropped"), [(0, []), (10, []), (11, ["serf-absurd-rtt"])])
def test_coordinate_is_cached_whatever_the_round_trip_time(rtt_s, dropped):
    fixture = Fixture()
    fixture.ack(at(0.02), rtt_s)
    assert fixture.coordinates.cached(PEER) == at(0.02)
    assert [drop.reason for drop in fixture.dropped] == dropped


def test_padding_of_a_coordinate_is_not_kept_in_memory():
    coordinates, payload = Fixture().coordinates, encode_coordinate(at(0.02)) + bytes(1000)
    references = sys.getrefcount(payload)
    coordinates.handle_ack(PEER, payload, 0.01)
    kept = sys.getrefcount(payload) - references
    assert (coordinates.cached(PEER), kept) == (at(0.02), 0)
