"""Network coordinates: Vivaldi with height, adjustment and gravity (11.1; Dabek et al. 2004).

The distance between two coordinates estimates the round-trip time between their members. This
module has only the formulas; `coordinates.py` caches and filters peer coordinates.
"""

from collections import deque
from math import dist, hypot, isnan
from random import Random
from typing import Final

from gossip.wire.messages import Coordinate, make

DIMENSIONS: Final = 8
ERROR_MAX: Final = 1.5
"""The initial and maximum error of a coordinate, relative to the round-trip time."""
HEIGHT_MIN: Final = 1.0e-5
RTT_S_MAX: Final = 10.0
COMPONENT_S_MAX: Final = 60.0
"""Limit on each component of a valid coordinate. Round trips above `RTT_S_MAX` are ignored."""
_ERROR_WEIGHT: Final = 0.25
_FORCE_WEIGHT: Final = 0.25
_ADJUSTMENT_SAMPLES: Final = 20
_GRAVITY_RHO: Final = 150.0
_ZERO: Final = 1.0e-6

ORIGIN: Final = Coordinate((0.0,) * DIMENSIONS, ERROR_MAX, 0.0, HEIGHT_MIN)
"""The initial coordinate, toward which gravity pulls."""


def raw_distance_s(a: Coordinate, b: Coordinate) -> float:
    """Return the estimated round-trip time without the adjustment terms."""
    return dist(a.vec, b.vec) + a.height + b.height


def distance_s(a: Coordinate, b: Coordinate) -> float:
    """Return the estimated round-trip time in seconds, truncated to whole nanoseconds.

    Raises:
        ValueError: The coordinates have different dimensions.
    """
    raw_s = raw_distance_s(a, b)
    adjusted_s = raw_s + a.adjustment + b.adjustment
    return int((adjusted_s if adjusted_s > 0.0 else raw_s) * 1.0e9) / 1.0e9


def is_believable(coordinate: Coordinate) -> bool:
    """Return True if a coordinate has the right dimensions and all values are in range.

    Differs from Serf, which accepts any finite numbers. A value such as 1e300 would corrupt the
    local coordinate, and a negative error or height breaks the formulas.
    """
    vec, error, adjustment, height = coordinate
    return (
        len(vec) == DIMENSIONS
        # The norm bounds every component, which is a quick test for most coordinates. Comparisons
        # with NaN are false, but `max` and `min` may skip a NaN.
        and (
            hypot(*vec) <= COMPONENT_S_MAX
            or (
                not any(map(isnan, vec))
                and max(vec) <= COMPONENT_S_MAX
                and min(vec) >= -COMPONENT_S_MAX
            )
        )
        and -COMPONENT_S_MAX <= adjustment <= COMPONENT_S_MAX
        and 0.0 <= error <= COMPONENT_S_MAX
        and 0.0 <= height <= COMPONENT_S_MAX
    )


class Vivaldi:
    """The local coordinate, adjusted by each round-trip time measurement.

    Invariant: `coordinate` passes `is_believable`. `rng` is used only to choose a direction when
    two members have the same position.
    """

    def __init__(self, *, rng: Random) -> None:
        self.coordinate = ORIGIN
        self._rng = rng
        self._adjustments: deque[float] = deque([0.0] * _ADJUSTMENT_SAMPLES, _ADJUSTMENT_SAMPLES)

    def update(self, peer: Coordinate, rtt_s: float) -> None:
        """Update the coordinate from a filtered round-trip time to a validated `peer`."""
        # Inlined because this runs for every ack: each distance is computed once, and the slow
        # `min` and `max` calls are replaced by comparisons.
        vec, error, adjustment, height = self.coordinate
        peer_vec, peer_error, peer_adjustment, peer_height = peer
        length = dist(vec, peer_vec)
        raw = length + height + peer_height
        distance = raw + adjustment + peer_adjustment
        if distance <= 0.0:
            distance = raw
        # Vivaldi's step: the pair is a spring whose rest length is the round trip.
        rest_s = rtt_s if rtt_s > _ZERO else _ZERO
        errors = error + peer_error
        confidence = error / (errors if errors > _ZERO else _ZERO)
        weight = _ERROR_WEIGHT * confidence
        relative_error = abs(distance - rest_s) / rest_s
        error = weight * relative_error + error * (1.0 - weight)
        if error > ERROR_MAX:
            error = ERROR_MAX
        force = _FORCE_WEIGHT * confidence * (rest_s - distance)
        apart = abs(length + force)
        if length > _ZERO:
            share = force / length
            moved = [x + (x - y) * share for x, y in zip(vec, peer_vec)]  # noqa: B905  # `dist` checked the lengths
            height += (height + peer_height) * share
            if height < HEIGHT_MIN:
                height = HEIGHT_MIN
        else:
            direction = self._any_direction()
            moved = [x + y * force for x, y in zip(vec, direction, strict=True)]
        self._adjustments.append(rtt_s - apart - height - peer_height)
        adjustment = sum(self._adjustments) / (2.0 * _ADJUSTMENT_SAMPLES)
        # Gravity counters drift of the whole pool, and grows with the distance from the origin.
        length = hypot(*moved)
        if length > _ZERO:
            raw = length + height + HEIGHT_MIN
            distance = raw + adjustment
            if distance <= 0.0:
                distance = raw
            share = (distance / _GRAVITY_RHO) ** 2 / length
            moved = [x - x * share for x in moved]
            height -= (height + HEIGHT_MIN) * share
            if height < HEIGHT_MIN:
                height = HEIGHT_MIN
        self.coordinate = make(Coordinate, (tuple(moved), error, adjustment, height))
        # Check each component only if the coordinate is far from the origin.
        if not length + height + abs(adjustment) < COMPONENT_S_MAX and not is_believable(
            self.coordinate
        ):
            # The coordinate has become invalid, so reset it.
            self.coordinate = ORIGIN
            self._adjustments.extend([0.0] * _ADJUSTMENT_SAMPLES)

    def _any_direction(self) -> list[float]:
        drawn = [self._rng.random() - 0.5 for _ in range(DIMENSIONS)]
        length = hypot(*drawn)
        if length > _ZERO:
            return [x / length for x in drawn]
        return [1.0] + [0.0] * (DIMENSIONS - 1)
