"""The agent's metrics, aggregated in ten-second intervals like Consul's go-metrics.

Names are dotted, and omit the prefix that the API adds. Components with their own counters supply
running totals. Gauges are read on demand. The number of series is limited: values for further
series are dropped and counted.
"""

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import lru_cache
from math import sqrt
from operator import mul
from typing import Final, NamedTuple

from msgspec import Struct, field

from gossip import LoopMonitor
from svcmesh.telemetry.histogram import Histogram, add_values, quantile

INTERVAL_S: Final = 10.0

QUANTILES: Final = (0.5, 0.9, 0.99)
"""The quantiles that Consul reports for each timer."""
QUANTILE_INTERVALS: Final = 6
"""Quantiles cover this many complete intervals and the current one, to span a scrape interval."""

SERIES_MAX: Final = 2000
"""Maximum number of counter and sample series combined."""

KNOWN_NAMES: Final = {
    "client.rpc": "client.rpc",
    "client.rpc_exceeded": "client.rpc.exceeded",
    "client.rpc_failed": "client.rpc.failed",
    "raft.apply": "raft.apply",
    "gossip.bytes_in": "memberlist.udp.received",
    "gossip.bytes_out": "memberlist.udp.sent",
    "gossip.stream_bytes_out": "memberlist.tcp.sent",
    "gossip.streams_in": "memberlist.tcp.accept",
    "gossip.streams_out": "memberlist.tcp.connect",
    "raft.state_candidate": "raft.state.candidate",
    "raft.state_follower": "raft.state.follower",
    "raft.state_leader": "raft.state.leader",
}
"""Maps internal metric names to Consul's, so that dashboards built for Consul work."""

Counters = Callable[[], Mapping[str, Mapping[str, int]]]
"""Returns running totals by group and counter name, such as `gossip` and `packets_in`."""


class Series(NamedTuple):
    """A metric name with its labels."""

    name: str
    labels: tuple[tuple[str, str], ...] = ()


LONGEST_STALL: Final = Series("runtime.loop_longest_stall")
"""The longest event loop stall in the last 30 to 60 seconds, in milliseconds.

Scraping the metrics every 30 seconds therefore covers all stalls.
"""


VALUES_MAX: Final = 256
"""Number of sample values to buffer before aggregating them, which is cheaper in batches."""


class Distribution(Struct):
    """Summary statistics of a set of values: count, sum, sum of squares, minimum and maximum."""

    count: int = 0
    total: float = 0.0
    square_total: float = 0.0
    least: float = 0.0
    most: float = 0.0

    @staticmethod
    def of(values: Sequence[float]) -> Distribution:
        """Summarize `values`, which must not be empty."""
        squares = sum(map(mul, values, values, strict=True))
        return Distribution(len(values), sum(values), squares, min(values), max(values))

    def join(self, other: Distribution) -> Distribution:
        """Return a new distribution that combines this one with `other`."""
        if not self.count or not other.count:
            return copy(self if self.count else other)
        return Distribution(
            self.count + other.count,
            self.total + other.total,
            self.square_total + other.square_total,
            min(self.least, other.least),
            max(self.most, other.most),
        )

    @property
    def mean(self) -> float:
        """The mean, or 0 if there are no values."""
        return self.total / self.count if self.count else 0.0

    @property
    def deviation(self) -> float:
        """The standard deviation, zero with fewer than two values."""
        if self.count < 2:
            return 0.0
        spread = self.square_total - self.total * self.total / self.count
        return sqrt(max(spread, 0.0) / (self.count - 1))


def _summaries() -> defaultdict[Series, Distribution]:
    return defaultdict(Distribution)


class Interval(Struct):
    """The counters and samples of one ten-second interval."""

    began_at_utc: float
    counters: defaultdict[Series, Distribution] = field(default_factory=_summaries)
    samples: defaultdict[Series, Distribution] = field(default_factory=_summaries)


class Metrics:
    """An agent's counters and samples, both for the last interval and since startup."""

    def __init__(self, counters: Counters, *, now_utc: float) -> None:
        self._counters = counters
        self.counted: dict[Series, int] = {}
        """Counter totals since startup, including those that components maintain."""
        self._sampled: dict[Series, Distribution] = {}
        """Samples from startup to the start of the current interval. Empty for a new series."""
        self.gauges: dict[Series, Callable[[], float]] = {}
        """Callbacks that return gauge values. The metrics endpoint adds gauges of its own."""
        self.left_out = 0
        """Number of values dropped because `SERIES_MAX` was reached."""
        self._running = Interval(now_utc)
        self._values: dict[str, list[float]] = {}
        """Buffered samples by name.

        Each request adds several, so they are aggregated in batches.
        """
        self._finished: Interval | None = None
        self._histograms = deque(
            [defaultdict[Series, Histogram](Histogram)], QUANTILE_INTERVALS + 1
        )
        """The samples of the most recent intervals, the current one last."""

    @property
    def interval(self) -> Interval:
        """The last complete interval or, in the first ten seconds, the current one."""
        self._aggregate()
        return self._finished or self._running

    @property
    def sampled(self) -> dict[Series, Distribution]:
        """The distribution of each sample series since startup."""
        self._aggregate()
        recent = self._running.samples
        return self._sampled | {name: self._sampled[name].join(recent[name]) for name in recent}

    def quantiles(self, series: Series) -> dict[float, float]:
        """Return the `QUANTILES` of a series' recent samples. They are NaN if there are none."""
        self._aggregate()
        recent = Histogram()
        for interval in self._histograms:
            recent.update(interval.get(series, {}))
        return {share: quantile(recent, share) for share in QUANTILES}

    def declare(self, *, counters: Iterable[Series] = (), samples: Iterable[Series] = ()) -> None:
        """Create series with a total of 0, so that Prometheus sees their first increase."""
        for series in counters:
            if series not in self.counted and self._has_room():
                self.counted[series] = 0
        for series in samples:
            if series not in self._sampled and self._has_room():
                self._sampled[series] = Distribution()

    def count(self, name: str, labels: tuple[tuple[str, str], ...] = (), number: int = 1) -> None:
        """Add `number` to a counter."""
        series = Series(name, labels)
        if series not in self.counted and not self._has_room():
            return
        self.counted[series] = self.counted.get(series, 0) + number
        counters = self._running.counters
        counters[series] = counters[series].join(Distribution.of([number]))

    def sample(self, name: str, value: float) -> None:
        """Record a sample. Durations are in milliseconds."""
        values = self._values.get(name)
        if values is None:
            series = Series(name)
            if series not in self._sampled:
                if not self._has_room():
                    return
                self._sampled[series] = Distribution()
            values = self._values[name] = []
        values.append(value)
        if len(values) == VALUES_MAX:
            self._aggregate()

    def refresh(self) -> None:
        """Update the counters from the totals that components maintain."""
        totals = totals_by_series(self._counters())
        self.declare(counters=(series for series, total in totals.items() if not total))
        for series, total in totals.items():
            if (growth := total - self.counted.get(series, 0)) > 0:
                self.count(series.name, series.labels, growth)

    def end_interval(self, *, now_utc: float) -> None:
        """Finish the current interval and start the next."""
        self.refresh()
        self._sampled = self.sampled
        self._finished, self._running = self._running, Interval(now_utc)
        self._histograms.append(defaultdict(Histogram))

    def _aggregate(self) -> None:
        samples = self._running.samples
        for name, values in self._values.items():
            series = Series(name)
            samples[series] = samples[series].join(Distribution.of(values))
            add_values(self._histograms[-1][series], values)
        self._values.clear()

    def _has_room(self) -> bool:
        if len(self.counted) + len(self._sampled) < SERIES_MAX:
            return True
        self.left_out += 1
        return False


def totals_by_series(groups: Mapping[str, Mapping[str, int]]) -> dict[Series, int]:
    """Convert grouped totals to series.

    For example, `dropped.checksum` in `gossip` becomes `gossip.dropped` with `reason=checksum`.
    """
    return {
        _series_of(group, key): count
        for group, counters in groups.items()
        for key, count in counters.items()
    }


@lru_cache(maxsize=SERIES_MAX)
def _series_of(group: str, key: str) -> Series:
    name, _, reason = key.partition(".")
    dotted = f"{group}.{name}"
    return Series(KNOWN_NAMES.get(dotted, dotted), (("reason", reason),) if reason else ())


class MetricsRuntime:
    """Rolls over the metrics interval on a timer, and measures event loop stalls."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._monitor: LoopMonitor | None = None
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._monitor = monitor = LoopMonitor(self._record_stall)
        self._metrics.gauges[LONGEST_STALL] = lambda: round(monitor.worst_s * 1000, 3)
        self._timer = self._loop.call_later(INTERVAL_S, self._roll_interval)

    async def close(self) -> None:
        """Stop measuring."""
        if self._monitor is not None:
            self._monitor.close()
        if self._timer is not None:
            self._timer.cancel()

    def _record_stall(self, late_s: float) -> None:
        self._metrics.sample("runtime.loop_stall", late_s * 1000)

    def _roll_interval(self) -> None:
        self._metrics.end_interval(now_utc=time.time())
        self._timer = self._loop.call_later(INTERVAL_S, self._roll_interval)
