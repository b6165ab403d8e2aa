"""Metrics in the Prometheus text format."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
    SummaryMetricFamily,
    UnknownMetricFamily,
)
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from svcmesh.api.components import AgentComponents
from svcmesh.api.metrics import PREFIX
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import Response
from svcmesh.telemetry.metrics import KNOWN_NAMES, Series

_CONSUL_COUNTERS: Final = frozenset(KNOWN_NAMES.values())
"""The counters that also exist in Consul."""

_NOT_IN_A_NAME: Final = re.compile(r"[^a-zA-Z0-9_]")


class _Families(Collector):
    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def text_of(components: AgentComponents, gauges: Mapping[Series, float]) -> Response:
    """Return a Prometheus response with the totals since startup and the current `gauges`."""
    registry = CollectorRegistry()
    registry.register(_Families(_families(components, gauges)))
    ProcessCollector(registry=registry)
    headers = {**BASE_HEADERS, "Content-Type": CONTENT_TYPE_PLAIN_0_0_4}
    return Response(generate_latest(registry) + _consul_counters_text(components), headers)


def _consul_counters_text(components: AgentComponents) -> bytes:
    """Return Consul's counters once more, without the `_total` suffix, as Consul exports them."""
    counted = components.metrics.counted.items()
    counts = {series: (count,) for series, count in counted if series.name in _CONSUL_COUNTERS}
    # The library adds the suffix to every counter, and Datadog's check skips untyped metrics.
    untyped = generate_latest(_Families(_of_kind(UnknownMetricFamily, counts)))
    return untyped.replace(b" untyped\n", b" counter\n")


def _families(components: AgentComponents, gauges: Mapping[Series, float]) -> Iterator[Metric]:
    metrics = components.metrics
    measured = {series: (value,) for series, value in gauges.items()}
    counted = {series: (count,) for series, count in metrics.counted.items()}
    yield from _of_kind(GaugeMetricFamily, measured)
    yield from _of_kind(CounterMetricFamily, counted)
    for series, sample in sorted(metrics.sampled.items()):
        name = _exported_name(series.name)
        summary = SummaryMetricFamily(name, series.name, sample.count, sample.total)
        for share, value in metrics.quantiles(series).items():
            summary.add_sample(name, {"quantile": str(share)}, value)
        yield summary


def _exported_name(name: str) -> str:
    return f"{PREFIX}_{_NOT_IN_A_NAME.sub('_', name)}"


def _of_kind(
    kind: Callable[..., Any], values: Mapping[Series, tuple[float, ...]]
) -> Iterator[Metric]:
    """Yield one metric family per name, with the union of the labels of its series."""
    by_name = groupby(sorted(values.items()), key=lambda entry: entry[0].name)
    for name, entries in by_name:
        rows = [(dict(series.labels), value) for series, value in entries]
        labels = sorted({label for given, _ in rows for label in given})
        metric = kind(_exported_name(name), name, labels=labels)
        for given, value in rows:
            metric.add_metric([given.get(label, "") for label in labels], *value)
        yield metric
