"""Parses the service mesh parts of a service definition: native, proxy and sidecar.

A sidecar is registered as a separate service, with defaults taken from its parent service.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import asdict, replace

from dnsserver.wire.addresses import normalize_address
from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord, ServiceRecord
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.proxy import decode_proxy, encode_proxy, read_proxy
from svcmesh.services.probes.tcp import SidecarProbe, TcpProbe

ORDINARY: Final = ("", "typical")
GATEWAYS: Final = ("mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway")
SIDECAR: Final = "-sidecar-proxy"
LOOPBACK: Final = "127.0.0.1"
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
    kind, given = fields.string("Kind"), fields.nested("Proxy")
    if kind in GATEWAYS:
        raise fields.error(f"Kind: {kind}: gateways are not supported")
    if kind not in (*ORDINARY, PROXY_KIND):
        raise fields.error(f"Kind: expected {PROXY_KIND!r} or nothing, got {kind!r}")
    proxy = None if given is None else read_proxy(given)
    base = asdict(record)
    if kind == PROXY_KIND:
        if proxy is None or not proxy.destination_service_name:
            raise fields.error("Proxy.DestinationServiceName must be non-empty for Connect proxy")
        if record.port == 0:
            raise fields.error("Port must be set for a Connect proxy")
        if is_native:
            raise fields.error("A Proxy cannot also be Connect Native, only typical services")
        return MeshServiceRecord(
            **base, kind=kind, stands_for=proxy.destination_service_name, proxy=encode_proxy(proxy)
        )
    if is_native:
        return MeshServiceRecord(**base, stands_for=record.name, is_native=True)
    return record


def exposes_checks(record: ServiceRecord) -> bool:
    """Return whether `record` is a proxy that sets `Expose.Checks`."""
    if not isinstance(record, MeshServiceRecord) or not record.proxy:
        return False
    return decode_proxy(record.proxy).expose.checks


def gateway_problem(record: ServiceRecord, datacenter: str) -> str:
    """Return an error if a proxy in `datacenter` would need a mesh gateway, otherwise "".

    As in Consul, the gateway mode has no effect on upstreams in the same datacenter.
    """
    if not isinstance(record, MeshServiceRecord) or not record.proxy:
        return ""
    proxy = decode_proxy(record.proxy)
    for upstream in proxy.upstreams:
        gateway = upstream.mesh_gateway if upstream.mesh_gateway.mode else proxy.mesh_gateway
        if gateway.is_used and upstream.datacenter.lower() not in ("", datacenter):
            return (
                "MeshGateway: mesh gateways are not supported: expected the mode 'none' for the "
                f"upstream {upstream.destination_name} in datacenter {upstream.datacenter}"
            )
    return ""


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
        "Tags": list(record.tags) or None,
        "Meta": dict(record.meta) or None,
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
    overridden = {key.lower() for key in overrides}
    kept = {key: value for key, value in given.items() if key.lower() not in overridden}
    return _with_defaults(kept, body) | overrides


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
