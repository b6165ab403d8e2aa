"""Envoy as the sidecar of a service: what it is started with, and its start."""

import json
import os
import socket
import tempfile
from pathlib import Path
from typing import Final, NoReturn

from cli.client import Json
from cli.errors import CommandError
from svcmesh.files import CONFIG_FILE, read_limited
from svcmesh.golang.formats import PORT_MAX, os_reason

AGENT: Final = "local_agent"
ADMIN: Final = "self_admin"
_TYPE: Final = "type.googleapis.com/envoy.extensions."
_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
FLAGS: Final = (
    # What intentions refuse from now on is to end, also where it is open.
    "--drain-time-s", "2", "--drain-strategy", "immediate",
    # Several run on one host.
    "--disable-hot-restart", "--log-level", "warning",
)  # fmt: skip


def bootstrap_of(
    proxy: Json, agent: str, admin: str, ready: str, token: str, metrics: str = ""
) -> Json:
    """Put together what Envoy is started with.

    Args:
        proxy: The registration of the sidecar.
        agent: Where the agent answers by gRPC.
        admin: Where Envoy shows how it does.
        ready: Where it answers `/ready`; empty: nowhere.
        token: By which the agent lets it in; empty: none.
        metrics: Where it answers `/metrics`; empty: nowhere.

    Raises:
        CommandError: One of the addresses is none.
    """
    by_agent = {"ads": {}, "resource_api_version": "V3"}
    service: dict[str, object] = {"envoy_grpc": {"cluster_name": AGENT}}
    if token:
        service["initial_metadata"] = [{"key": "x-consul-token", "value": token}]
    keepalive = {"connection_keepalive": {"interval": "30s", "timeout": "10s"}}
    options = {
        "@type": f"type.googleapis.com/{_OPTIONS}",
        "explicit_http_config": {"http2_protocol_options": keepalive},
    }
    agent_cluster = _cluster(AGENT, agent) | {
        "typed_extension_protocol_options": {_OPTIONS: options}
    }
    listeners = [_listener("ready", ready, "/ready", "/ready")] if ready else []
    if metrics:
        listeners.append(_listener("metrics", metrics, "/metrics", "/stats/prometheus"))
    return {
        "node": {"id": proxy["ID"], "cluster": proxy["Proxy"]["DestinationServiceName"]},
        "admin": {"address": _address(admin)},
        "dynamic_resources": {
            "lds_config": by_agent,
            "cds_config": by_agent,
            "ads_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": True,
                "grpc_services": [service],
            },
        },
        "static_resources": {
            "clusters": [agent_cluster, _cluster(ADMIN, admin)],
            "listeners": listeners,
        },
    }


def run(program: str, bootstrap: Json) -> NoReturn:
    """Become Envoy. What it is started with may have a secret: it reads that from a pipe.

    Raises:
        CommandError: It cannot be started.
    """
    folder = Path(tempfile.mkdtemp(prefix="svcmesh-envoy-"))
    pipe = folder / "bootstrap.json"
    os.mkfifo(pipe, 0o600)
    if os.fork() == 0:
        # Opened only when Envoy reads it; nobody needs it afterwards.
        try:
            pipe.write_text(json.dumps(bootstrap))
        finally:
            pipe.unlink(missing_ok=True)
            folder.rmdir()
            os._exit(0)
    try:
        os.execvp(program, [program, "--config-path", str(pipe), *FLAGS])  # noqa: S606 -- the point
    except OSError as error:
        # Let go of who waits to write.
        read_limited(pipe, CONFIG_FILE)
        text = f"{program}: {os_reason(error)}. Install Envoy, or name it by -envoy-binary"
        raise CommandError(text) from None


def _listener(name: str, address: str, path: str, asks: str) -> Json:
    """Answer one path from outside by what the admin address says."""
    router = {"name": "router", "typed_config": {"@type": f"{_TYPE}filters.http.router.v3.Router"}}
    route = {"match": {"path": path}, "route": {"cluster": ADMIN, "prefix_rewrite": asks}}
    manager = {
        "@type": f"{_TYPE}filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "route_config": {"virtual_hosts": [{"name": name, "domains": ["*"], "routes": [route]}]},
        "http_filters": [router],
    }
    chain = {"filters": [{"name": "http", "typed_config": manager}]}
    return {"name": name, "address": _address(address), "filter_chains": [chain]}


def _cluster(name: str, address: str) -> Json:
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": _address(address)}}]}]
    return {
        "name": name,
        "connect_timeout": "1s",
        "load_assignment": {"cluster_name": name, "endpoints": endpoints},
    }


def _address(text: str) -> Json:
    if text.startswith("unix://"):
        return {"pipe": {"path": text.removeprefix("unix://")}}
    host, _, port = text.removeprefix("http://").rpartition(":")
    if not host or not port.isdecimal() or int(port) > PORT_MAX:
        raise CommandError(f"{text!r} is no address: expected HOST:PORT")
    if "/" in host:
        raise CommandError(
            f"{text!r}: a sidecar is told by plain gRPC: see ports.grpc of the agent"
        )
    try:
        # Envoy takes no names here. Of several addresses IPv4 is the one that agents listen at.
        found = sorted(socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM))
    except (OSError, UnicodeError):
        raise CommandError(f"{text!r}: no such host") from None
    return {"socket_address": {"address": found[0][4][0], "port_value": int(port)}}
