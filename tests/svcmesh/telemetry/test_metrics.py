"""Counters, samples and aggregation intervals."""

import math
import re
import statistics
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import svcmesh
from svcmesh.telemetry.initial_series import declare_initial_series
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


@given(st.lists(st.just(0.0) | st.floats(0.001, 1e7), min_size=1, max_size=600))
def test_quantiles_are_at_most_ten_percent_above_the_exact_ones(values: list[float]) -> None:
    subject = metrics()
    for value in values:
        subject.sample("a", value)
    for share, estimate in subject.quantiles(Series("a")).items():
        exact = sorted(values)[math.ceil(share * len(values)) - 1]
        assert exact <= estimate <= exact * 1.1001


def test_quantiles_cover_only_the_last_minute() -> None:
    subject = metrics()
    subject.sample("a", 1e9)
    for _ in range(6):
        subject.end_interval(now_utc=0.0)
    assert subject.quantiles(Series("a"))[0.5] > 1e7
    subject.end_interval(now_utc=0.0)
    assert math.isnan(subject.quantiles(Series("a"))[0.5])


def test_component_total_of_zero_is_a_series() -> None:
    subject = metrics({"client": {"rpc_failed": 0}})
    subject.refresh()
    assert subject.counted == {Series("client.rpc.failed"): 0}
    assert not subject.interval.counters


@pytest.mark.parametrize("is_server", [True, False])
def test_raft_series_start_at_zero_on_servers_only(is_server: bool) -> None:
    subject = metrics()
    declare_initial_series(subject, is_server=is_server)
    assert subject.counted.get(Series("raft.state.leader")) == (0 if is_server else None)
    assert (Series("raft.commitTime") in subject.sampled) is is_server


def test_every_limit_in_the_source_has_a_refusal_counter_from_the_start() -> None:
    subject = metrics()
    declare_initial_series(subject, is_server=False)
    declared = {
        dict(labels)["reason"]
        for name, labels in subject.counted
        if name in ("http.refused", "xds.refused")
    }
    pattern = re.compile(r'(?:\bbound="|limit_exceeded\("|rejections\["refused\.)([a-z-]+)"')
    files = Path(svcmesh.__file__).parent.rglob("*.py")
    used = {reason for file in files for reason in pattern.findall(file.read_text())}
    assert {"body", "head", "meta"} <= used <= declared
