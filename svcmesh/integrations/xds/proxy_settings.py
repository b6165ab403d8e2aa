"""The supported keys of a proxy's and an upstream's `Config`, with Consul's names. No I/O.

`Config` is opaque to the registration API, and Consul's clients put arbitrary keys into it. Keys
that are unknown or have an invalid value are therefore logged and ignored, not rejected.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from svcmesh.integrations.xds.encoding import NANOS, UINT32_MAX, Json
from svcmesh.lib.golang.formats import PORT_MAX, parse_duration

Parser = Callable[[Any], Any]
"""Returns the value to use, or raises `ValueError` with a description of what was expected."""
Schema = Mapping[str, "Parser | Schema"]


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("expected a string")
    return value


def _number(least: int, most: int = UINT32_MAX) -> Parser:
    def parse(value: object) -> int:
        # Consul also accepts numbers in quotes.
        number = int(value) if isinstance(value, str) and value.isdecimal() else value
        if isinstance(number, int | float) and not isinstance(number, bool):  # noqa: SIM102 -- type first
            if least <= number <= most:
                return int(number)
        raise ValueError(f"expected a number from {least} to {most}")

    return parse


def _duration_s(value: object) -> float:
    """Parse a Go duration, given as a string or in nanoseconds."""
    try:
        seconds = parse_duration(value) if isinstance(value, str) else None
    except ValueError:
        seconds = None
    if isinstance(value, int | float):
        seconds = value / NANOS
    if seconds is None or not 0.001 <= seconds <= UINT32_MAX / 1000:
        raise ValueError('expected a duration such as "10s"')
    return seconds


def _bootstrap(value: object) -> object:
    """Accept a setting that `connect envoy` validates and applies when it starts Envoy."""
    return value


OF_PROXY: Final[Schema] = {
    "protocol": _text,
    "bind_address": _text,
    "bind_port": _number(1, PORT_MAX),
    "local_connect_timeout_ms": _number(1),
    "local_request_timeout_ms": _number(0),
    "local_idle_timeout_ms": _number(0),
    "envoy_dogstatsd_url": _bootstrap,
    "envoy_extra_static_clusters_json": _bootstrap,
    "envoy_extra_static_listeners_json": _bootstrap,
    "envoy_extra_stats_sinks_json": _bootstrap,
    "envoy_prometheus_bind_addr": _bootstrap,
    "envoy_stats_bind_addr": _bootstrap,
    "envoy_stats_config_json": _bootstrap,
    "envoy_stats_flush_interval": _bootstrap,
    "envoy_stats_tags": _bootstrap,
    "envoy_statsd_url": _bootstrap,
    "envoy_tracing_json": _bootstrap,
}
OF_UPSTREAM: Final[Schema] = {
    "protocol": _text,
    "connect_timeout_ms": _number(1),
    "limits": {
        "max_connections": _number(0),
        "max_pending_requests": _number(0),
        "max_concurrent_requests": _number(0),
    },
    "passive_health_check": {
        "interval": _duration_s,
        "max_failures": _number(1),
        "enforcing_consecutive_5xx": _number(0, 100),
        "max_ejection_percent": _number(0, 100),
        "base_ejection_time": _duration_s,
    },
}


def parse_settings(given: Json, schema: Schema) -> tuple[Json, list[str]]:
    """Return the valid settings, and a description of each one that is ignored."""
    valid: Json = {}
    ignored = []
    for name, value in sorted(given.items()):
        parser = schema.get(name)
        try:
            if parser is None:
                ignored.append(name)
            elif isinstance(parser, Mapping):
                valid[name], nested = parse_settings(_block(value), parser)
                ignored += [f"{name}.{one}" for one in nested]
            else:
                valid[name] = parser(value)
        except ValueError as error:
            ignored.append(f"{name} ({error})")
    return valid, ignored


def _block(value: object) -> Json:
    match value:
        # HCL decoders, including Nomad's, turn a block into a list of one object.
        case dict(block) | [dict(block)]:
            return block
        case _:
            raise ValueError("expected an object")
