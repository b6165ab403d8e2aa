"""The hybrid logical clock (Kulkarni et al. 2014) and the comparison of wall clocks."""

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.replica.external.hlc import READING_MAX, HybridClock, PeerClocks

MS = 1_700_000_000_000


def test_timestamp_is_milliseconds_and_a_counter() -> None:
    clock = HybridClock()
    assert clock.tick(wall_ms=MS) == MS * 65536
    assert clock.tick(wall_ms=MS) == MS * 65536 + 1
    assert clock.tick(wall_ms=MS + 1) == (MS + 1) * 65536


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("tick"), st.integers(MS, MS + 59_000)),
            st.tuples(st.just("witness"), st.integers(0, (MS + 59_000) * 65536)),
        ),
        max_size=30,
    )
)
def test_timestamps_exceed_all_earlier_ones_within_a_minute(steps: list[tuple[str, int]]) -> None:
    clock, highest = HybridClock(), -1
    for what, value in steps:
        if what == "tick":
            reading = clock.tick(wall_ms=value)
            assert reading > highest
            assert reading >= value * 65536
            highest = reading
        else:
            clock.witness(value)
            highest = max(highest, value)


def test_clock_follows_neither_a_peer_nor_its_own_past_into_the_future() -> None:
    clock = HybridClock()
    clock.witness((MS + 61_000) * 65536)
    assert [clock.tick(wall_ms=MS) - MS * 65536 for _ in range(2)] == [0, 1]
    clock.tick(wall_ms=2 * MS)
    assert clock.tick(wall_ms=MS + 1) == (MS + 1) * 65536


def test_clock_does_not_overflow_after_the_maximum_timestamp() -> None:
    clock = HybridClock()
    clock.witness(READING_MAX)
    assert clock.tick(wall_ms=MS) <= READING_MAX


def test_only_the_wrong_clock_of_three_reports_drift() -> None:
    right, wrong = PeerClocks(), PeerClocks()
    for clocks, local_ms, others_ms in ((right, MS, [MS, 0]), (wrong, 0, [MS, MS])):
        for n, peer_ms in enumerate(others_ms):
            clocks.note(f"n{n}", peer_ms=peer_ms, local_ms=local_ms)
    assert (right.drift_s, wrong.drift_s) == (0.0, -MS / 1000)


def test_drift_uses_the_median_of_each_peers_latest_sample() -> None:
    clocks = PeerClocks()
    assert clocks.drift_s == 0.0
    for n, peer_ms in enumerate([MS, MS, MS + 50_000]):
        clocks.note(f"n{n}", peer_ms=peer_ms, local_ms=MS + 7_000)
    assert clocks.drift_s == 7.0
    # Only a peer's latest sample is used, however many it sends.
    for _ in range(10):
        clocks.note("n2", peer_ms=MS + 8_000, local_ms=MS + 7_000)
    assert clocks.drift_s == 7.0


def test_timestamp_after_the_maximum_one_is_still_the_maximum() -> None:
    clock = HybridClock()
    clock.witness(READING_MAX + 1)
    assert [clock.tick(wall_ms=2**48) for _ in range(2)] == [READING_MAX] * 2


def test_forgotten_peer_does_not_count_toward_drift() -> None:
    clocks = PeerClocks()
    clocks.note("n0", peer_ms=MS + 7_000, local_ms=MS)
    assert clocks.drift_s == -7.0
    clocks.forget("n0")
    assert clocks.drift_s == 0.0


def test_clock_follows_a_peer_that_is_less_than_a_minute_ahead() -> None:
    clock, ahead = HybridClock(), (MS + 59_000) * 65536
    clock.witness(ahead)
    assert clock.tick(wall_ms=MS) == ahead + 1
