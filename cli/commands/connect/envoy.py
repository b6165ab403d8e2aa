"""Builds the bootstrap configuration of a sidecar's Envoy.

`envoy_settings.py` adds what the proxy's settings ask for, and `envoy_process.py` starts Envoy.
"""

import re
import socket
from collections.abc import Mapping, Sequence
from typing import Final

from svcmesh.lib.golang.formats import PORT_MAX
from svcmesh.services.probes.localnet import is_port_in_use

from ...client import Json, lookup_reason
from ...errors import CommandError

AGENT: Final = "local_agent"
ADMIN: Final = "self_admin"
METRICS_BACKEND: Final = "prometheus_backend"
_TYPE: Final = "type.googleapis.com/envoy.extensions."
_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
RECONNECT: Final = {"retry_back_off": {"base_interval": "0.2s", "max_interval": "1s"}}
"""By default Envoy waits up to 30 s after an agent restart, and misses new denials that long."""


def bootstrap_of(
    proxy: Json,
    *,
    agent: str,
    admin: str,
    token: str,
    listeners: Sequence[Json],
    agent_tls: Json = None,
    admin_log: str = "",
    metrics_backend_port: int = 0,
) -> Json:
    """Return the bootstrap configuration that connects Envoy to the agent.

    Args:
        proxy: The registration of the sidecar.
        agent: The agent's gRPC address.
        admin: The address of Envoy's admin interface.
        token: The ACL token; empty for none.
        listeners: Static listeners, from `static_listener`.
        agent_tls: The transport socket for the connection to the agent; None for plaintext.
        admin_log: The file that logs requests to the admin interface; empty for none.
        metrics_backend_port: The loopback port of the `METRICS_BACKEND` cluster; 0 for none.

    Raises:
        CommandError: An address is invalid.
    """
    # By default Envoy stops waiting after 15 s, and reports that it is ready without listeners.
    ads_source = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"}
    service: dict[str, object] = {"envoy_grpc": {"cluster_name": AGENT, "retry_policy": RECONNECT}}
    if token:
        service["initial_metadata"] = [{"key": "x-consul-token", "value": token}]
    keepalive = {"connection_keepalive": {"interval": "30s", "timeout": "10s"}}
    options = {
        "@type": f"type.googleapis.com/{_OPTIONS}",
        "explicit_http_config": {"http2_protocol_options": keepalive},
    }
    if re.fullmatch(r":\d+", admin):
        # The admin interface has no authentication, so `:PORT` does not mean all interfaces.
        admin = f"127.0.0.1{admin}"
    admin_section = {"address": envoy_address(admin, "-admin-bind")}
    if admin_log:
        file = {"@type": f"{_TYPE}access_loggers.file.v3.FileAccessLog", "path": admin_log}
        admin_section["access_log"] = [{"name": "file", "typed_config": file}]
    clusters = [
        _cluster(AGENT, envoy_address(agent, "-grpc-addr"))
        | {"typed_extension_protocol_options": {_OPTIONS: options}}
        | ({"transport_socket": agent_tls} if agent_tls else {}),
        _cluster(ADMIN, admin_section["address"]),
    ]
    if metrics_backend_port:
        backend = envoy_address(f"127.0.0.1:{metrics_backend_port}", "-prometheus-backend-port")
        clusters.append(_cluster(METRICS_BACKEND, backend))
    return {
        "node": {"id": proxy["ID"], "cluster": proxy["Proxy"]["DestinationServiceName"]},
        "admin": admin_section,
        "dynamic_resources": {
            "lds_config": ads_source,
            "cds_config": ads_source,
            "ads_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": True,
                "grpc_services": [service],
            },
        },
        "static_resources": {"clusters": clusters, "listeners": [*listeners]},
    }


def static_listener(name: str, address: Json, paths: Mapping[str, str], to: str = ADMIN) -> Json:
    """Return a listener that serves only `paths`, each mapped to a path of the cluster `to`."""
    router = {"name": "router", "typed_config": {"@type": f"{_TYPE}filters.http.router.v3.Router"}}
    routes = [
        {"match": {"path": path}, "route": {"cluster": to, "prefix_rewrite": target}}
        for path, target in paths.items()
    ]
    manager = {
        "@type": f"{_TYPE}filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "route_config": {"virtual_hosts": [{"name": name, "domains": ["*"], "routes": routes}]},
        "http_filters": [router],
    }
    return {
        "name": name,
        "address": address,
        # Otherwise two Envoys can bind one port, and each gets some of the other's requests.
        "enable_reuse_port": False,
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    }


def _cluster(name: str, address: Json) -> Json:
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": address}}]}]
    return {
        "name": name,
        "connect_timeout": "1s",
        "load_assignment": {"cluster_name": name, "endpoints": endpoints},
    }


def envoy_address(text: str, origin: str) -> Json:
    """Convert `HOST:PORT` or `unix://PATH` from the flag or setting `origin` to Envoy's format.

    Raises:
        CommandError: The address is invalid, or its host name does not resolve.
    """
    if text.startswith("unix://"):
        return {"pipe": {"path": text.removeprefix("unix://")}}
    host, _, port = text.removeprefix("http://").rpartition(":")
    if not (host and port.isdecimal()) or int(port) > PORT_MAX or "/" in host:
        raise CommandError(f"{origin}: invalid address {text!r}: expected HOST:PORT")
    try:
        # Envoy requires an IP address here. Prefer IPv4, which agents listen on by default.
        found = sorted(socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM))
    except (OSError, UnicodeError) as error:
        raise CommandError(f"{origin}: {text!r}: {lookup_reason(error)}") from None
    return {"socket_address": {"address": found[0][4][0], "port_value": int(port)}}


def is_in_use(address: Json) -> bool:
    """Return whether another process listens on an address from `envoy_address`."""
    tcp = address.get("socket_address")
    return tcp is not None and is_port_in_use(tcp["address"], tcp["port_value"])
