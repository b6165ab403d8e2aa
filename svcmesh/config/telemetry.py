"""Warnings for the keys of Consul's `telemetry` block, each of which says what is lost.

svcmesh has no sink: collectors pull its metrics. Any key is accepted, and none has an effect.
"""

from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Final

_NOT_SENT: Final = (
    'no metrics are sent. Let your collector pull them: see "Datadog and other collectors" in '
    "docs/operate/monitoring.md"
)
_NOT_FILTERED: Final = "metrics are not filtered, so collectors get all of them"
_REASONS: Final = {
    "dogstatsd_*": _NOT_SENT,
    "statsd_address": _NOT_SENT,
    "statsite_address": _NOT_SENT,
    "circonus_*": _NOT_SENT,
    "retry_failed_connection": _NOT_SENT,
    "filter_default": _NOT_FILTERED,
    "prefix_filter": _NOT_FILTERED,
    "metrics_prefix": "metric names always start with consul",
    "disable_hostname": "metric names never contain the host name",
}
"""The reason in a key's warning, by the pattern of the key's name."""
_OTHER_REASON: Final = "the set of metrics is not configurable"
_ENABLES_PROMETHEUS: Final = "prometheus_retention_time"
"""This key needs no warning, because the Prometheus format is always available."""


def telemetry_warnings(block: Mapping[str, object]) -> list[str]:
    """Return a warning for each key that has a value."""
    keys = [key.lower() for key, value in block.items() if value is not None]
    return [
        f"telemetry.{key} is ignored: {_reason(key)}" for key in keys if key != _ENABLES_PROMETHEUS
    ]


def _reason(key: str) -> str:
    matching = (reason for pattern, reason in _REASONS.items() if fnmatchcase(key, pattern))
    return next(matching, _OTHER_REASON)
