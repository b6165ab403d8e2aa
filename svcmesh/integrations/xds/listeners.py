"""A sidecar's listeners (LDS) and its inbound route configuration (RDS). No I/O.

Envoy closes the connections of a filter chain when the chain changes. The listeners therefore
contain no intentions: those are in the route configuration for HTTP, and in a secret for TCP.
"""

import socket
from collections.abc import Iterator, Mapping
from typing import Final

from svcmesh.integrations.xds import access_log_config, defaults
from svcmesh.integrations.xds.clusters import upstream_stat_name
from svcmesh.integrations.xds.encoding import FROM_ADS, TYPE, Json, duration, encode, socket_address
from svcmesh.integrations.xds.lanes import LANES, SHARED, server_name
from svcmesh.integrations.xds.messages import LISTENER
from svcmesh.integrations.xds.sidecars import (
    APP,
    HTTP2_PROTOCOLS,
    HTTP_PROTOCOLS,
    Sidecar,
    Upstream,
    exposed_cluster,
)
from svcmesh.integrations.xds.tls import CALLERS, ROOTS, inbound_tls
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.system import TCP_KEEPIDLE
from svcmesh.mesh.drains import Generations

ROUTE: Final = f"{TYPE}envoy.config.route.v3.RouteConfiguration"
INBOUND: Final = "inbound"
"""The name of the listener for callers, and of its route configuration."""
ATTEMPTS: Final = 4
"""How many instances of an upstream are tried if connecting fails."""

_NETWORK: Final = f"{TYPE}envoy.extensions.filters.network."
_HTTP: Final = f"{TYPE}envoy.extensions.filters.http."

RBAC_FILTER: Final[Json] = {
    "name": "rbac",
    "typed_config": {"@type": f"{_HTTP}rbac.v3.RBAC", "rules": {"action": "ALLOW"}},
}
"""Denies every request, unless the route configuration has rules (`authorized_routes`)."""

_TLS_INSPECTOR: Final = {
    "name": "tls_inspector",
    "typed_config": {
        "@type": f"{TYPE}envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector"
    },
}
_KEEPALIVE: Final = [
    {"level": level, "name": name, "int_value": value}
    for level, name, value in (
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, TCP_KEEPIDLE, defaults.KEEPALIVE_IDLE_S),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, defaults.KEEPALIVE_INTERVAL_S),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, defaults.KEEPALIVE_PROBES),
    )
]
_HTTP_DEFAULTS: Final = {
    "stream_idle_timeout": defaults.NO_TIMEOUT,
    "common_http_protocol_options": {
        "idle_timeout": defaults.NO_TIMEOUT,
        "max_headers_count": defaults.HEADERS_MAX,
    },
    "max_request_headers_kb": defaults.HEADERS_KB_MAX,
    "http_protocol_options": defaults.HTTP1_OPTIONS
    | {"accept_http_10": True, "default_host_for_http_10": "localhost"},
    "http2_protocol_options": defaults.HTTP2_OPTIONS,
    # Envoy has no wildcard. Kubernetes streams use SPDY, and Docker's use "tcp".
    "upgrade_configs": [{"upgrade_type": one} for one in ("websocket", "spdy/3.1", "tcp")],
    "server_header_transformation": "PASS_THROUGH",
}
_RETRY_ELSEWHERE: Final = {
    "retry_on": "connect-failure,refused-stream,reset-before-request",
    "num_retries": ATTEMPTS - 1,
    "retry_host_predicate": [
        {
            "name": "other",
            "typed_config": {
                "@type": f"{TYPE}envoy.extensions.retry.host.previous_hosts.v3."
                "PreviousHostsPredicate"
            },
        }
    ],
    "host_selection_retry_max_attempts": 3,
}
"""Retries a request on other instances if no service has received it."""


def listeners(sidecar: Sidecar, generations: Generations) -> Mapping[str, bytes]:
    """Encode all listeners of a sidecar, by name."""
    outbound = (_outbound(upstream, _tracing(sidecar)) for upstream in sidecar.upstreams)
    found = [_inbound(sidecar, generations), *outbound, *_exposed(sidecar)]
    return {one["name"]: encode(LISTENER.removeprefix(TYPE), one) for one in found}


def inbound_routes(sidecar: Sidecar, rules: Json) -> Mapping[str, bytes]:
    """Encode the route configuration of the inbound listener, by name."""
    config = sidecar.config
    action = {"cluster": APP, "timeout": duration(config.get("local_request_timeout_ms", 0) / 1000)}
    if idle_ms := config.get("local_idle_timeout_ms"):
        action["idle_timeout"] = duration(idle_ms / 1000)
    route = {"match": {"prefix": "/"}, "route": action}
    return {INBOUND: authorized_routes(INBOUND, route, rules)}


def authorized_routes(name: str, route: Json, rules: Json) -> bytes:
    """Encode a route configuration that supplies the `rules` for `RBAC_FILTER`."""
    override = {"@type": f"{_HTTP}rbac.v3.RBACPerRoute", "rbac": {"rules": rules}}
    route = route | {"typed_per_filter_config": {RBAC_FILTER["name"]: override}}
    return encode(ROUTE.removeprefix(TYPE), _route_config(name, [route]))


def http_filter(stat_prefix: str, fields: Json, *filters: Json) -> Json:
    """Build an HTTP connection manager that runs `filters` and then the router."""
    router = {"name": "router", "typed_config": {"@type": f"{_HTTP}router.v3.Router"}}
    manager = {
        "@type": f"{_NETWORK}http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": stat_prefix,
        "http_filters": [*filters, router],
    }
    return {"name": "http", "typed_config": manager | fields}


def routes_from_ads(name: str) -> Json:
    """Build the field of an HTTP connection manager that refers to a route configuration."""
    return {"rds": {"route_config_name": name, "config_source": FROM_ADS}}


def _inbound(sidecar: Sidecar, generations: Generations) -> Json:
    if sidecar.protocol in HTTP_PROTOCOLS:
        proxy, secret = _inbound_http(sidecar), ROOTS
    else:
        proxy, secret = _inbound_tcp(sidecar.token), CALLERS
    tls = inbound_tls(secret, is_http2=sidecar.protocol in HTTP2_PROTOCOLS)
    chains = [
        {"filters": [proxy], "transport_socket": tls}
        | {"name": f"{lane}@{generations.get(lane, 0)}"}
        | {"filter_chain_match": {"server_names": _server_names(lane)}}
        for lane in (*LANES, SHARED)
    ]
    port = sidecar.config.get("bind_port", sidecar.record.port)
    return _listener(INBOUND, sidecar.bind_host, port, chains) | {
        "listener_filters": [_TLS_INSPECTOR],
        "access_log": access_log_config.closed_connections(sidecar.token),
    }


def _server_names(lane: str) -> list[str]:
    return [] if lane == SHARED else [server_name(lane)]


def _inbound_http(sidecar: Sidecar) -> Json:
    fields = {
        **_HTTP_DEFAULTS,
        **routes_from_ads(INBOUND),
        **_tracing(sidecar),
        "forward_client_cert_details": "SANITIZE_SET",
        "set_current_client_cert_details": {"uri": True},
        "access_log": access_log_config.requests(sidecar.token),
        "access_log_options": {"access_log_flush_interval": access_log_config.FLUSH_INTERVAL},
    }
    return http_filter(APP, fields, access_log_config.REQUEST_MARKER, RBAC_FILTER)


def _inbound_tcp(token: str) -> Json:
    return _tcp_filter(
        "in",
        APP,
        access_log=access_log_config.open_connections(token),
        access_log_options={"access_log_flush_interval": access_log_config.FLUSH_INTERVAL},
    )


def _outbound(upstream: Upstream, tracing: Json) -> Json:
    stat_prefix = upstream_stat_name(upstream)
    if upstream.protocol in HTTP_PROTOCOLS:
        action = _forward_to(upstream.cluster) | {"retry_policy": _RETRY_ELSEWHERE}
        proxy = _static_http(stat_prefix, [{"match": {"prefix": "/"}, "route": action}], **tracing)
    else:
        proxy = _tcp_filter(stat_prefix, upstream.cluster, max_connect_attempts=ATTEMPTS)
    name = f"out-{join_host_port(upstream.host, upstream.port)}"
    return _listener(name, upstream.host, upstream.port, [{"filters": [proxy]}])


def _exposed(sidecar: Sidecar) -> Iterator[Json]:
    routes_by_port: dict[int, list[Json]] = {}
    for path in sidecar.proxy.expose.paths:
        route = {"match": {"path": path.path}, "route": _forward_to(exposed_cluster(path))}
        routes_by_port.setdefault(path.listener_port, []).append(route)
    for port, routes in routes_by_port.items():
        chain = {"filters": [_static_http(f"exposed-{port}", routes)]}
        yield _listener(f"paths-{port}", sidecar.bind_host, port, [chain])


def _listener(name: str, host: str, port: int, chains: list[Json]) -> Json:
    return {
        "name": name,
        "address": socket_address(host, port),
        "filter_chains": chains,
        # With port reuse, a second sidecar could bind the port and take part of the connections.
        # Envoy rejects a change of these two fields, unless the listener's name changes too.
        "enable_reuse_port": False,
        "socket_options": _KEEPALIVE,
    }


def _tcp_filter(stat_prefix: str, cluster: str, **more: object) -> Json:
    proxy = {
        "@type": f"{_NETWORK}tcp_proxy.v3.TcpProxy",
        "stat_prefix": stat_prefix,
        "cluster": cluster,
        "idle_timeout": defaults.NO_TIMEOUT,
    }
    return {"name": "tcp", "typed_config": proxy | more}


def _static_http(name: str, routes: list[Json], **more: object) -> Json:
    return http_filter(name, _HTTP_DEFAULTS | {"route_config": _route_config(name, routes)} | more)


def _tracing(sidecar: Sidecar) -> Json:
    """Build the field that makes an HTTP connection manager use the bootstrap's tracer.

    As in Consul, sampling is 0%: Envoy only continues the traces that applications start. Without a
    tracer the field is omitted, because it makes Envoy rewrite `x-request-id`.
    """
    return {"tracing": {"random_sampling": {}}} if sidecar.config.get("envoy_tracing_json") else {}


def _route_config(name: str, routes: list[Json]) -> Json:
    return {"name": name, "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]}


def _forward_to(cluster: str) -> Json:
    return {"cluster": cluster, "timeout": defaults.NO_TIMEOUT}
