"""Settings for ports, the HTTP API, the web UI, Unix sockets and per-client limits."""

from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network
from typing import Final

from svcmesh.config.setting import (
    ANY,
    BOOL,
    DUR,
    INT,
    MINUS_ONE_IS_UNLIMITED,
    NOT_NEGATIVE,
    POSITIVE,
    STRINGS,
    Range,
    S,
    setting,
)
from svcmesh.config.values import Kind

IpNetwork = IPv4Network | IPv6Network

BODY: Final = Range(least=1, most=3 * 1024 * 1024)
"""Range of request body limits, in bytes. A write must fit into one RPC of at most 4 MiB."""

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class Ports:
    """Ports to listen on and advertise. -1 disables a port."""

    dns: int = setting("ports.dns", INT, 8600, flag="dns-port",
        doc="Port of the DNS server. -1 disables it.")
    http: int = setting("ports.http", INT, 8500, flag="http-port",
        doc="Port of the HTTP API. -1 disables it.")
    serf_lan: int = setting("ports.serf_lan", INT, 8301, flag="serf-lan-port",
        doc="Port for LAN gossip (TCP and UDP).")
    serf_wan: int = setting("ports.serf_wan", INT, 8302, flag="serf-wan-port",
        doc="Port for WAN gossip (TCP and UDP) between the servers of all datacenters. -1 disables "
            "it.")
    server: int = setting("ports.server", INT, 8300, flag="server-port",
        doc="Port on which a server accepts RPCs from other agents.")
    https: int = setting("ports.https", INT, -1, flag="https-port",
        doc="Port of the HTTPS API. -1 disables it.")
    grpc: int = setting("ports.grpc", INT, -1, flag="grpc-port",
        doc="Port of the xDS server for Envoy and gRPC clients, usually 8502. -1 disables it.")
    grpc_tls: int = setting("ports.grpc_tls", INT, -1, flag="grpc-tls-port",
        doc="Port of the xDS server with TLS, usually 8503. -1 disables it.")
    sidecar_min_port: int = setting("ports.sidecar_min_port", INT, 21000,
        doc="Lowest port to assign to a sidecar proxy that specifies none. Set both this and "
            "sidecar_max_port to 0 to disable automatic assignment.")
    sidecar_max_port: int = setting("ports.sidecar_max_port", INT, 21255,
        doc="Highest port to assign to a sidecar proxy that specifies none.")
    eureka: int = setting("ports.eureka", INT, -1, flag="eureka-port",
        doc="Port of the Eureka API, usually 8761, on the same IP addresses as HTTP. -1 disables "
            "it. Not available in Consul.")


@dataclass(frozen=True, kw_only=True, slots=True)
class HttpConfig:
    """The `http_config` block: access restrictions and extra response headers."""

    block_endpoints: tuple[str, ...] = setting("http_config.block_endpoints", STRINGS, (),
        doc="Path prefixes to block with a 403 response, such as `/v1/agent/service`.")
    allow_write_http_from: tuple[IpNetwork, ...] = setting(
        "http_config.allow_write_http_from", STRINGS, (), flag="allow-write-http-from",
        doc="Networks that may send HTTP write requests, such as `127.0.0.0/8`. If empty, all are "
            "allowed.")
    response_headers: dict[str, str] = setting("http_config.response_headers", Kind.STRING_MAP, {},
        aliases=("http_api_response_headers",),
        doc="Headers to add to every HTTP API response.")
    allowed_hosts: tuple[str, ...] = setting("http_config.allowed_hosts", STRINGS, (),
        doc="Additional `Host` header values to accept on loopback connections, or `*` for any. IP "
            "addresses, `localhost`, the host's own names and names under `domain` are always "
            "accepted. The check protects against DNS rebinding from a browser. Set this if a "
            "local proxy forwards its clients' `Host` header. Not available in Consul.")


@dataclass(frozen=True, kw_only=True, slots=True)
class UiConfig:
    """Web UI settings."""

    enabled: bool = setting("ui_config.enabled", BOOL, False, flag="ui", aliases=("ui",),
        doc="Serve the web UI at `/ui/` on the HTTP API. Enabled by -dev.")
    dashboard_url_templates: dict[str, str] = setting(
        "ui_config.dashboard_url_templates", Kind.STRING_MAP, {}, reloadable=True,
        doc="Dashboard links in the web UI. The only key is `service`: a URL in which "
            "`{{Service.Name}}` and `{{Datacenter}}` are substituted.")


@dataclass(frozen=True, kw_only=True, slots=True)
class UnixSocketsConfig:
    """Ownership and permissions of the Unix sockets configured in `addresses.http`."""

    user: str = setting("unix_sockets.user", S, "",
        doc="Owner of Unix sockets, as a name or UID. Default: the agent's user.")
    group: str = setting("unix_sockets.group", S, "",
        doc="Group of Unix sockets, as a name or GID. Default: the agent's group.")
    mode: int | None = setting("unix_sockets.mode", S, "",
        doc="Permissions of Unix sockets, in octal. Default: 755.")


@dataclass(frozen=True, kw_only=True, slots=True)
class LimitsConfig:
    """The `limits` block: connection, rate and request size limits."""

    rpc_handshake_timeout_s: float = setting("limits.rpc_handshake_timeout", DUR, 5.0,
        within=POSITIVE, reloadable=True, synonyms=((0.0, 5.0),),
        doc="How long a connection to the server's RPC port may take to identify its protocol or "
            "complete the TLS handshake.")
    rpc_max_conns_per_client: int = setting("limits.rpc_max_conns_per_client", INT, 100,
        within=NOT_NEGATIVE, reloadable=True, synonyms=MINUS_ONE_IS_UNLIMITED,
        doc="Maximum connections from one IP address to the server's RPC port. 0 means unlimited.")
    rpc_rate: int = setting("limits.rpc_rate", INT, -1, within=ANY, reloadable=True,
        doc="Maximum RPCs per second from a client agent to the servers, for the KV store, "
            "sessions and locks. Excess requests get a 429 response. -1 means unlimited.")
    rpc_max_burst: int = setting("limits.rpc_max_burst", INT, 1000,
        within=POSITIVE, reloadable=True, synonyms=((0, 1000), (-1, 1000)),
        doc="Number of RPCs allowed in a burst before rpc_rate applies.")
    http_max_conns_per_client: int = setting("limits.http_max_conns_per_client", INT, 200,
        within=NOT_NEGATIVE, reloadable=True, synonyms=MINUS_ONE_IS_UNLIMITED,
        doc="Maximum connections from one IP address to each of HTTP, Eureka and xDS. 0 means "
            "unlimited. Connections from the local host are exempt.")
    https_handshake_timeout_s: float = setting("limits.https_handshake_timeout", DUR, 5.0,
        within=POSITIVE, synonyms=((0.0, 5.0),),
        doc="Timeout for the TLS handshake of an HTTPS or xDS client.")
    catalog_max_host_size: int = setting("limits.catalog_max_host_size", INT, 64 * 2**20,
        within=POSITIVE, reloadable=True,
        doc="Total size in bytes of this host's services and checks, beyond which registrations "
            "are rejected. Every agent holds them in memory.")
    catalog_max_external_size: int = setting("limits.catalog_max_external_size", INT, 256 * 2**20,
        within=POSITIVE, reloadable=True,
        doc="Total size in bytes of the datacenter's external nodes, prepared queries and routing "
            "policies, beyond which this agent rejects more. Use the same value on all agents.")
    kv_max_value_size: int = setting("limits.kv_max_value_size", INT, 512 * 1024,
        within=BODY, reloadable=True,
        doc="Maximum size of a KV value in bytes. Large values delay other writes.")
    txn_max_req_len: int = setting("limits.txn_max_req_len", INT, 512 * 1024,
        within=BODY, reloadable=True,
        doc="Maximum size of a transaction request body in bytes. If kv_max_value_size is larger, "
            "it applies instead.")
    http_max_request_body_size: int = setting("limits.http_max_request_body_size", INT, 512 * 1024,
        within=BODY, reloadable=True,
        doc="Maximum body size in bytes for requests other than KV writes and transactions. "
            "Snapshots have a separate limit.")
