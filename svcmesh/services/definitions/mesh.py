"""Parses the service mesh parts of a service definition: native, proxy and sidecar.

A sidecar is registered as a separate service, with defaults taken from its parent service.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import orjson
from msgspec.structs import asdict, replace

from dnsserver.addresses import normalize_address
from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord, ServiceRecord
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.mesh_modes import read_mesh_gateway, read_mode, read_proxy_mode
from svcmesh.services.probes.tcp import SidecarProbe, TcpProbe

ORDINARY: Final = ("", "typical")
GATEWAYS: Final = ("mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway")
SIDECAR: Final = "-sidecar-proxy"
LOOPBACK: Final = "127.0.0.1"
UPSTREAM_KINDS: Final = ("service", "prepared_query")
LISTENING: Final = "Connect Sidecar Listening"
LISTENING_RETRY_S: Final = 1.0
"""Retry interval of a failing sidecar check, so that clients find the proxy soon after it starts.
"""
SIDECAR_DECODE_OPTIONS: Final = DecodeOptions(
    failed="Connect.SidecarService", accepts_snake_case=True
)
"""Options for decoding `Connect.SidecarService`, from a request or a file."""


def read_connect(fields: JsonFields) -> tuple[bool, Mapping[str, Any] | None]:
    """Return a service's `Connect.Native` flag and its `Connect.SidecarService`, if any.

    Raises:
        FieldError: The `Connect` block is invalid.
    """
    connect = fields.nested("Connect")
    if connect is None:
        return False, None
    is_native = connect.boolean("Native")
    sidecar = connect.raw("SidecarService")
    if sidecar is not None and not isinstance(sidecar, dict):
        raise fields.error("Connect.SidecarService: expected an object")
    connect.reject_unsupported({"managed proxies": ("Proxy",)})
    connect.finish()
    return is_native, sidecar


def with_role(record: ServiceRecord, fields: JsonFields, *, is_native: bool) -> ServiceRecord:
    """Return `record` as a mesh record if it is a proxy or mesh-native, otherwise unchanged.

    Raises:
        FieldError: The proxy definition is invalid, or `Kind` is unsupported.
    """
    kind, proxy = fields.string("Kind"), fields.nested("Proxy")
    if kind in GATEWAYS:
        raise fields.error(f"Kind: {kind}: gateways are not supported")
    if kind not in (*ORDINARY, PROXY_KIND):
        raise fields.error(f"Kind: expected {PROXY_KIND!r} or nothing, got {kind!r}")
    proxy_json = {} if proxy is None else _read_proxy(proxy)
    base = asdict(record)
    if kind == PROXY_KIND:
        if not proxy_json.get("DestinationServiceName"):
            raise fields.error("Proxy.DestinationServiceName must be non-empty for Connect proxy")
        if record.port == 0:
            raise fields.error("Port must be set for a Connect proxy")
        if is_native:
            raise fields.error("A Proxy cannot also be Connect Native, only typical services")
        text = orjson.dumps(proxy_json)
        return MeshServiceRecord(
            **base, kind=kind, stands_for=proxy_json["DestinationServiceName"], proxy=text.decode()
        )
    if is_native:
        return MeshServiceRecord(**base, stands_for=record.name, is_native=True)
    return record


def exposes_checks(record: ServiceRecord) -> bool:
    """Return whether `record` is a proxy that sets `Expose.Checks`."""
    if not isinstance(record, MeshServiceRecord) or not record.proxy:
        return False
    return bool(orjson.loads(record.proxy)["Expose"].get("Checks"))


def sidecar_body(record: ServiceRecord, given: Mapping[str, Any], *, port: int) -> dict[str, Any]:
    """Build the registration body for a service's sidecar proxy, filling in defaults.

    Args:
        record: The parent service.
        given: The service's `Connect.SidecarService` object.
        port: The sidecar's port, unless `given` specifies one.

    Raises:
        FieldError: `given` is not a valid sidecar definition.
    """
    fields = JsonFields(given, SIDECAR_DECODE_OPTIONS)
    if fields.string("ID"):
        raise fields.error(
            "Connect.SidecarService: ID: cannot be set; it is derived from the service ID"
        )
    if fields.raw("Connect"):
        raise fields.error("Connect.SidecarService: a sidecar cannot have its own Connect block")
    address, port = fields.string("Address"), fields.integer("Port") or port
    if not address and normalize_address(record.address):
        # Use the service's address, not the node's. Envoy can bind only an IP address.
        address = record.address
    body: dict[str, Any] = {
        "Name": record.name + SIDECAR,
        "Address": address,
        "Tags": list(record.tags),
        "Meta": dict(record.meta),
    }
    if not fields.first_nonempty("Check"):
        listening_check = {
            "Name": LISTENING,
            "TCP": join_host_port(_listening_host(given, address), port),
            "Interval": "10s",
        }
        alias = {"Name": f"Connect Sidecar Aliasing {record.id}", "AliasService": record.id}
        body["Checks"] = [listening_check, alias]
    proxy = {
        "DestinationServiceName": record.name,
        "DestinationServiceID": record.id,
        "LocalServiceAddress": LOOPBACK,
        "LocalServicePort": record.port,
    }
    proxy = _with_defaults(fields.raw("Proxy") or {}, proxy)
    overrides = {"ID": record.id + SIDECAR, "Port": port, "Kind": PROXY_KIND, "Proxy": proxy}
    return _with_defaults(given, body) | overrides


def _listening_host(sidecar: Mapping[str, Any], address: str) -> str:
    """Return the host that the default check of a sidecar connects to."""
    proxy = JsonFields(sidecar, SIDECAR_DECODE_OPTIONS).nested("Proxy") or JsonFields(
        {}, SIDECAR_DECODE_OPTIONS
    )
    bound = proxy.mapping("Config").get("bind_address")
    if isinstance(bound, str) and bound not in ("0.0.0.0", "::") and normalize_address(bound):  # noqa: S104
        return bound
    # As in Consul, a sidecar without an address is expected next to its service. It listens on
    # all IPv4 addresses, so a host name or an IPv6 address of the service would not reach it.
    service = proxy.string("LocalServiceAddress")
    return address or (service if ":" not in service and normalize_address(service) else LOOPBACK)


def with_listening_defaults(check: CheckDefinition) -> CheckDefinition:
    """Adapt a sidecar's default check, named `LISTENING`. Return other checks unchanged.

    The check is retried every `LISTENING_RETRY_S` while critical, and a TCP probe becomes a
    `SidecarProbe`.
    """
    if check.name != LISTENING:
        return check
    if isinstance(check.source, TcpProbe):
        check = replace(check, source=SidecarProbe(**asdict(check.source)))
    return replace(check, retry_s=LISTENING_RETRY_S)


def listener_ports(proxy: JsonFields) -> Iterator[int]:
    """Yield the local ports of a proxy's upstreams and exposed paths."""
    yield from (item.integer("LocalBindPort") for item in proxy.nested_list("Upstreams") if item)
    if (expose := proxy.nested("Expose")) is not None:
        yield from (one.integer("ListenerPort") for one in expose.nested_list("Paths") if one)


def _with_defaults(given: object, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON object `given` with `defaults` for its missing or empty fields."""
    fields = JsonFields(given, SIDECAR_DECODE_OPTIONS)
    assert isinstance(given, dict)
    # If a field appears in two spellings, the last one takes precedence.
    return given | {
        name: default for name, default in defaults.items() if not fields.first_nonempty(name)
    }


def _read_proxy(fields: JsonFields) -> dict[str, Any]:
    """Parse a service's `Proxy` block into the JSON form of the HTTP API."""
    parsed: dict[str, Any] = {"DestinationServiceName": fields.string("DestinationServiceName")}
    for name in "DestinationServiceID", "LocalServiceAddress":
        if text := fields.string(name):
            parsed[name] = text
    if port := _read_port(fields, "LocalServicePort", "Proxy"):
        parsed["LocalServicePort"] = port
    if config := fields.mapping("Config"):
        parsed["Config"] = config
    if upstreams := [
        _read_upstream(upstream) for upstream in fields.nested_list("Upstreams") if upstream
    ]:
        parsed["Upstreams"] = upstreams
    parsed |= read_proxy_mode(fields)
    parsed["MeshGateway"] = read_mesh_gateway(fields)
    expose = fields.nested("Expose")
    parsed["Expose"] = {} if expose is None else _read_expose(expose)
    fields.reject_unsupported(
        {
            "Unix sockets of services": ("LocalServiceSocketPath",),
            "transparent proxies": ("TransparentProxy",),
            "Envoy extensions": ("EnvoyExtensions",),
            "proxy access logs": ("AccessLogs",),
        }
    )
    fields.finish()
    return parsed


def _read_port(fields: JsonFields, name: str, of: str) -> int:
    port = fields.integer(name)
    if not 0 <= port <= PORT_MAX:
        raise fields.error(f"{of}.{name}: must be between 0 and {PORT_MAX}, got {port}")
    return port


def _read_upstream(fields: JsonFields) -> dict[str, Any]:
    kind = fields.string("DestinationType") or UPSTREAM_KINDS[0]
    if kind not in UPSTREAM_KINDS:
        raise fields.error(f"Upstreams.DestinationType: expected {' or '.join(UPSTREAM_KINDS)}")
    parsed: dict[str, Any] = {
        "DestinationType": kind,
        "DestinationName": fields.string("DestinationName"),
    }
    if not parsed["DestinationName"]:
        raise fields.error("Upstreams.DestinationName: an upstream requires a destination name")
    for name in "Datacenter", "LocalBindAddress":
        if text := fields.string(name):
            parsed[name] = text
    parsed["LocalBindPort"] = _read_port(fields, "LocalBindPort", "Upstreams")
    if not parsed["LocalBindPort"]:
        raise fields.error("Upstreams.LocalBindPort: an upstream requires a local port")
    if config := fields.mapping("Config"):
        parsed["Config"] = config
    parsed |= read_mode(fields, "DestinationNamespace", "default", "namespaces")
    parsed |= read_mode(fields, "DestinationPartition", "default", "admin partitions")
    parsed["MeshGateway"] = read_mesh_gateway(fields)
    fields.reject_unsupported(
        {
            "cluster peerings": ("DestinationPeer",),
            "named ports in the service mesh": ("DestinationPort",),
            "Unix sockets of upstreams": ("LocalBindSocketPath", "LocalBindSocketMode"),
        }
    )
    fields.skip("CentrallyConfigured")
    fields.finish()
    return parsed


def _read_expose(fields: JsonFields) -> dict[str, Any]:
    paths = []
    for path in fields.nested_list("Paths"):
        if path is None:
            continue
        paths.append(
            {
                "ListenerPort": _read_port(path, "ListenerPort", "Expose.Paths"),
                "Path": path.string("Path"),
                "LocalPathPort": _read_port(path, "LocalPathPort", "Expose.Paths"),
                "Protocol": path.string("Protocol") or "http",
            }
        )
        path.skip("ParsedFromCheck")
        path.finish()
    checks = fields.boolean("Checks")
    fields.finish()
    return {**({"Checks": True} if checks else {}), **({"Paths": paths} if paths else {})}
