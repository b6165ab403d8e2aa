import pytest

from svcmesh.lib.loop.ticks import next_tick_at


@pytest.mark.parametrize("begun_at", [0.0, 0.3, 4.999_999_9, 5.0, 123_456.7])
def test_ticks_of_multiple_periods_coincide(begun_at: float) -> None:
    ticks: dict[float, list[float]] = {}
    for every_s in (1.0, 5.0):
        ticks[every_s] = [next_tick_at(every_s, now=begun_at)]
        for _ in range(20):
            # Timers can fire up to a millisecond early or late.
            for off_s in (-0.001, 0.001):
                following = next_tick_at(every_s, now=ticks[every_s][-1] + off_s)
            assert following == ticks[every_s][-1] + every_s
            ticks[every_s].append(following)
    assert set(ticks[5.0][:4]) <= set(ticks[1.0])
