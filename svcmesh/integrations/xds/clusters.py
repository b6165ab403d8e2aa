"""A sidecar's clusters (CDS): the local service, its exposed paths and its upstreams. No I/O."""

from collections.abc import Mapping
from typing import Final

from dnsserver.wire.addresses import normalize_address
from svcmesh.integrations.xds import defaults
from svcmesh.integrations.xds.callers import one_service
from svcmesh.integrations.xds.encoding import (
    FROM_ADS,
    TYPE,
    UINT32_MAX,
    Json,
    duration,
    encode,
    socket_address,
)
from svcmesh.integrations.xds.lanes import lane_of, server_name
from svcmesh.integrations.xds.messages import CLUSTER
from svcmesh.integrations.xds.sidecars import (
    APP,
    HTTP2_PROTOCOLS,
    HTTP_PROTOCOLS,
    LOOPBACK,
    Sidecar,
    Upstream,
    exposed_cluster,
)
from svcmesh.integrations.xds.tls import outbound_tls

_HTTP_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
_RESERVED_STAT_NAMES: Final = (APP, "local_agent", "self_admin")
"""Clusters with the same stat name would share their counters."""
_KEEPALIVE: Final = {
    "keepalive_time": defaults.KEEPALIVE_IDLE_S,
    "keepalive_interval": defaults.KEEPALIVE_INTERVAL_S,
    "keepalive_probes": defaults.KEEPALIVE_PROBES,
}
_EJECTION_S_MAX: Final = 300.0
"""Envoy's default, which must not be less than `base_ejection_time`."""


def clusters(sidecar: Sidecar) -> Mapping[str, bytes]:
    """Encode all clusters of a sidecar, by name."""
    found = [_local(sidecar, APP, sidecar.proxy.local_service_port, sidecar.protocol)]
    found += [
        _local(sidecar, exposed_cluster(path), path.local_path_port, path.protocol)
        for path in sidecar.proxy.expose.paths
    ]
    found += [_upstream(sidecar, one) for one in sidecar.upstreams]
    return {one["name"]: encode(CLUSTER.removeprefix(TYPE), one) for one in found}


def upstream_stat_name(upstream: Upstream) -> str:
    """Return the upstream's label in metrics: `db`, `db_dc2`, or `nearest_query` for a query."""
    name = defaults.stat_name(upstream.cluster.replace(".connect", "", 1))
    return f"{name}_upstream" if name in _RESERVED_STAT_NAMES else name


def _local(sidecar: Sidecar, name: str, port: int, protocol: str) -> Json:
    host = sidecar.proxy.local_service_address or LOOPBACK
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": socket_address(host, port)}}]}]
    # Like an ordinary client, LOGICAL_DNS tries all addresses of a name. STRICT_DNS would balance
    # over them, although a service on "localhost" rarely listens on both ::1 and 127.0.0.1.
    by_name = {"type": "LOGICAL_DNS", "dns_lookup_family": "ALL"}
    return {
        "name": name,
        **({"type": "STATIC"} if normalize_address(host) else by_name),
        "load_assignment": {"cluster_name": name, "endpoints": endpoints},
        **_connections(protocol, sidecar.config.get("local_connect_timeout_ms"), {}),
    }


def _upstream(sidecar: Sidecar, upstream: Upstream) -> Json:
    authority, config = sidecar.authority, upstream.config
    if upstream.datacenter is None:
        identity = one_service(authority.trust_domain, upstream.service)
    else:
        uri = authority.uri_of(upstream.datacenter, upstream.service)
        identity = {"exact": uri, "ignore_case": True}
    cluster = {
        "name": upstream.cluster,
        "alt_stat_name": upstream_stat_name(upstream),
        "type": "EDS",
        "eds_cluster_config": {"eds_config": FROM_ADS, "service_name": upstream.endpoints_name},
        "transport_socket": outbound_tls(identity, server_name(lane_of(sidecar.record.stands_for))),
        **_connections(
            upstream.protocol, config.get("connect_timeout_ms"), config.get("limits", {})
        ),
    }
    if "passive_health_check" in config:
        cluster["outlier_detection"] = _outlier_detection(config["passive_health_check"])
    return cluster


def _connections(protocol: str, connect_timeout_ms: int | None, limits: Json) -> Json:
    """Build a cluster's timeout, limit and protocol fields. A limit of 0 means no limit."""
    is_http = protocol in HTTP_PROTOCOLS
    # For TCP, Envoy counts connections that are being opened as pending requests.
    request_limits = limits if is_http else {}
    thresholds = {
        "max_connections": limits.get("max_connections") or UINT32_MAX,
        "max_pending_requests": request_limits.get("max_pending_requests") or UINT32_MAX,
        "max_requests": request_limits.get("max_concurrent_requests") or UINT32_MAX,
        "max_retries": UINT32_MAX,
    }
    fields: Json = {
        "connect_timeout": duration((connect_timeout_ms or defaults.CONNECT_TIMEOUT_MS) / 1000),
        "circuit_breakers": {"thresholds": [thresholds]},
        "upstream_connection_options": {"tcp_keepalive": _KEEPALIVE},
    }
    if is_http:
        fields["typed_extension_protocol_options"] = {_HTTP_OPTIONS: _http_options(protocol)}
    return fields


def _http_options(protocol: str) -> Json:
    if protocol in HTTP2_PROTOCOLS:
        version = {"http2_protocol_options": defaults.HTTP2_OPTIONS}
    else:
        version = {"http_protocol_options": defaults.HTTP1_OPTIONS}
    return {
        "@type": TYPE + _HTTP_OPTIONS,
        "explicit_http_config": version,
        # Pooled connections without requests keep Envoy's idle timeout, which no caller notices.
        "common_http_protocol_options": {
            "max_headers_count": defaults.HEADERS_MAX,
            "max_response_headers_kb": defaults.HEADERS_KB_MAX,
        },
    }


def _outlier_detection(check: Json) -> Json:
    ejection_s = check.get("base_ejection_time", 30.0)
    percent = check.get("max_ejection_percent", 10)
    return {
        "interval": duration(check.get("interval", 10.0)),
        "consecutive_5xx": check.get("max_failures", 5),
        "enforcing_consecutive_5xx": check.get("enforcing_consecutive_5xx", 100),
        "base_ejection_time": duration(ejection_s),
        "max_ejection_time": duration(max(ejection_s, _EJECTION_S_MAX)),
        "max_ejection_percent": percent,
        # Otherwise the default percentage ejects nothing from fewer than ten instances.
        "always_eject_one_host": percent > 0,
        "enforcing_success_rate": 0,
    }
