"""Lifeguard's health score (gossip protocol, 8.2)."""

import pytest

from gossip.swim.awareness import Awareness, failed_probe_delta


def test_score_is_clamped_to_its_range() -> None:
    awareness = Awareness(8)
    awareness.apply(-1)
    assert awareness.score == 0
    awareness.apply(+100)
    assert awareness.score == 7


def test_each_point_lengthens_a_probe_by_one_interval() -> None:
    awareness = Awareness(8)
    assert awareness.scaled_s(1.0) == 1.0
    awareness.apply(+3)
    assert awareness.scaled_s(1.0) == 4.0


@pytest.mark.parametrize(
    ("expected", "received", "delta"), [(0, 0, 1), (3, 3, 0), (3, 1, 2), (3, 0, 3), (1, 2, 0)]
)
def test_only_missing_nacks_worsen_the_health_score(
    expected: int, received: int, delta: int
) -> None:
    assert failed_probe_delta(nacks_expected=expected, nacks_received=received) == delta


@pytest.mark.parametrize(("delta", "score"), [(-5, 0), (-1, 1), (0, 2)])
def test_score_improves_by_the_delta_but_not_below_zero(delta: int, score: int) -> None:
    awareness = Awareness(8)
    awareness.apply(2)
    awareness.apply(delta)
    assert awareness.score == score
