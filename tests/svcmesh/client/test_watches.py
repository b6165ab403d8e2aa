from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.client.watches import WatchConfig, new_watch_state, retry_pause_s
from svcmesh.net.watch_state import WatchState

CONFIG = WatchConfig(pace_s=0.5, poll_s=10.0, retry_s_min=1.0, retry_s_max=30.0)


def state() -> WatchState:
    return new_watch_state(CONFIG, now=0.0, rng=Random(1))


def test_first_request_is_immediate_and_non_blocking() -> None:
    assert (state().index, state().request_at) == (0, 0.0)


def test_response_advances_the_index() -> None:
    watch = state()
    watch.handle_sent(now=1.0)
    watch.handle_response(7, now=4.0)
    assert (watch.index, watch.request_at) == (7, 4.0)


def test_requests_are_rate_limited() -> None:
    watch = state()
    watch.handle_sent(now=1.0)
    watch.handle_response(7, now=1.1)
    assert watch.request_at == 1.5


def test_lower_index_resets_to_zero() -> None:
    watch = state()
    watch.handle_response(70, now=1.0)
    watch.handle_response(7, now=2.0)
    assert watch.index == 0
    watch.handle_response(7, now=3.0)
    assert watch.index == 7


def test_response_without_index_falls_back_to_polling() -> None:
    watch = state()
    watch.handle_response(0, now=1.0)
    assert watch.index == 0
    assert 10.0 <= watch.request_at <= 12.0


def test_failure_resets_the_index() -> None:
    watch = state()
    watch.handle_response(7, now=1.0)
    watch.handle_failure(now=2.0)
    assert watch.index == 0
    assert 2.5 <= watch.request_at <= 3.0


def test_backoff_doubles_up_to_maximum_and_resets_on_response() -> None:
    watch = state()
    longest = []
    for _ in range(8):
        watch.handle_failure(now=0.0)
        longest.append(watch.request_at)
    bounds = [1, 2, 4, 8, 16, 30, 30, 30]
    assert all(bound / 2 <= at <= bound for at, bound in zip(longest, bounds, strict=True))
    watch.handle_response(9, now=0.0)
    watch.handle_failure(now=0.0)
    assert watch.request_at <= 1.0


def test_backoff_jitter_spreads_out_watchers() -> None:
    rng = Random(5)
    pauses = [retry_pause_s(3, least_s=1.0, most_s=30.0, rng=rng) for _ in range(1000)]
    tenths = [0] * 10
    for pause_s in pauses:
        tenths[min(int((pause_s - 2.0) / 0.2), 9)] += 1
    assert sum(tenths) == 1000
    assert max(tenths) < 150


@given(failures=st.integers(1, 10**6))
def test_backoff_is_bounded_after_any_number_of_failures(failures: int) -> None:
    assert 0 < retry_pause_s(failures, least_s=0.1, most_s=5.0, rng=Random(1)) <= 5.0


@pytest.mark.parametrize(
    "wrong",
    [{"wait_s": 0}, {"wait_s": 601}, {"pace_s": -1}, {"poll_s": 0}, {"retry_s_min": 99}],
)
def test_invalid_config_is_rejected(wrong: dict[str, float]) -> None:
    with pytest.raises(ValueError, match=r"expected|must be"):
        WatchConfig(**wrong)
