import pytest

from svcmesh.lib.loop.ticks import next_tick_at


@pytest.mark.parametrize("begun_at", [0.0, 0.3, 4.999_999_9, 5.0, 123_456.7])
def test_who_looks_at_multiples_of_a_period_looks_together(begun_at: float) -> None:
    looks: dict[float, list[float]] = {}
    for every_s in (1.0, 5.0):
        looks[every_s] = [next_tick_at(every_s, now=begun_at)]
        for _ in range(20):
            # Timers can fire up to a millisecond early or late.
            for off_s in (-0.001, 0.001):
                following = next_tick_at(every_s, now=looks[every_s][-1] + off_s)
            assert following == looks[every_s][-1] + every_s
            looks[every_s].append(following)
    assert set(looks[5.0][:4]) <= set(looks[1.0])
