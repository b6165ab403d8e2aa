"""Counters, samples and aggregation intervals."""

import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.telemetry.metrics import SERIES_MAX, VALUES_MAX, Distribution, Metrics, Series


def metrics(counters: dict[str, dict[str, int]] | None = None) -> Metrics:
    return Metrics(lambda: counters or {}, now_utc=100.0)


@given(st.lists(st.floats(0, 1000), min_size=2, max_size=20))
def test_distribution_matches_statistics_of_the_raw_values(values: list[float]) -> None:
    summary = Distribution.of(values[:1]).join(Distribution.of(values[1:]))
    assert (summary.count, summary.least, summary.most) == (
        len(values), min(values), max(values),
    )  # fmt: skip
    assert summary.mean == pytest.approx(statistics.fmean(values))
    assert summary.deviation == pytest.approx(statistics.stdev(values), abs=0.01)


def test_interval_is_the_last_complete_one_or_initially_the_current_one() -> None:
    subject = metrics()
    subject.count("a")
    assert (subject.interval.began_at_utc, len(subject.interval.counters)) == (100.0, 1)
    subject.end_interval(now_utc=110.0)
    subject.count("a")
    subject.sample("b", 5.0)
    assert subject.interval.began_at_utc == 100.0
    assert subject.interval.samples == {}
    subject.end_interval(now_utc=120.0)
    assert subject.interval.began_at_utc == 110.0
    assert subject.interval.samples[Series("b")].total == 5.0
    assert subject.counted[Series("a")] == 2


def test_samples_beyond_one_batch_are_all_aggregated() -> None:
    subject = metrics()
    for number in range(VALUES_MAX + 10):
        subject.sample("a", number)
    summary = subject.interval.samples[Series("a")]
    assert (summary.count, summary.most) == (VALUES_MAX + 10, VALUES_MAX + 9)
    subject.sample("a", 1000.0)
    assert subject.sampled[Series("a")].most == 1000.0


def test_component_totals_are_counted_as_deltas() -> None:
    counters = {"gossip": {"packets_in": 7, "bytes_in": 70, "dropped.checksum": 1}}
    subject = metrics(counters)
    subject.end_interval(now_utc=110.0)
    counters["gossip"]["packets_in"] = 10
    subject.end_interval(now_utc=120.0)
    assert subject.interval.counters[Series("gossip.packets_in")].total == 3
    assert subject.counted == {
        Series("gossip.packets_in"): 10,
        Series("memberlist.udp.received"): 70,
        Series("gossip.dropped", (("reason", "checksum"),)): 1,
    }


def test_values_beyond_the_series_limit_are_dropped_and_counted() -> None:
    subject = metrics()
    for number in range(SERIES_MAX + 5):
        subject.count(f"c{number}")
        subject.sample(f"s{number}", 1.0)
    assert len(subject.counted) + len(subject.sampled) == SERIES_MAX
    assert subject.left_out == 2 * (SERIES_MAX + 5) - SERIES_MAX
    subject.count("c0")
    assert subject.counted[Series("c0")] == 2
