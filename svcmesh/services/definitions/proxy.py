"""The `Proxy` block of a service definition: its types, its parser and its stored form.

A catalog record holds the block as JSON text, which API responses include without parsing it. Field
order is the order in that text. Empty fields are omitted, except where Consul always returns them.
"""

from typing import Any, Final

import msgspec
import orjson
from msgspec import Struct, field

from svcmesh.lib.golang.formats import PORT_MAX
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.lib.loop.bounded_dict import bounded_cache
from svcmesh.services.definitions.mesh_modes import (
    MeshGateway,
    read_mesh_gateway,
    read_mode,
    read_proxy_mode,
)
from svcmesh.services.definitions.proxy_config import (
    PROXY_DEPTH_MAX,
    UPSTREAM_DEPTH_MAX,
    read_proxy_config,
)

SERVICE: Final = "service"
PREPARED_QUERY: Final = "prepared_query"


class _Block(Struct, frozen=True, rename="pascal", omit_defaults=True):
    """A JSON object in the format of Consul's API."""


class UpstreamDefinition(_Block, frozen=True, kw_only=True):
    destination_type: str
    """`SERVICE` or `PREPARED_QUERY`."""
    destination_name: str
    datacenter: str = ""
    local_bind_address: str = ""
    local_bind_port: int
    config: dict[str, Any] = {}
    destination_namespace: str = ""
    destination_partition: str = ""
    mesh_gateway: MeshGateway = field(default_factory=MeshGateway)


class ExposedPath(_Block, frozen=True):
    """An HTTP path of the service that the proxy serves without mTLS."""

    listener_port: int
    path: str
    local_path_port: int
    protocol: str


class Expose(_Block, frozen=True):
    checks: bool = False
    paths: list[ExposedPath] = []


class ProxyDefinition(_Block, frozen=True):
    destination_service_name: str
    destination_service_id: str = field(default="", name="DestinationServiceID")
    local_service_address: str = ""
    local_service_port: int = 0
    config: dict[str, Any] = {}
    upstreams: list[UpstreamDefinition] = []
    mode: str = ""
    mesh_gateway: MeshGateway = field(default_factory=MeshGateway)
    expose: Expose = field(default_factory=Expose)


def encode_proxy(proxy: ProxyDefinition) -> str:
    """Return the JSON text for `MeshServiceRecord.proxy`."""
    return orjson.dumps(msgspec.to_builtins(proxy, builtin_types=(bytes,))).decode()


@bounded_cache(1000)
def decode_proxy(text: str) -> ProxyDefinition:
    """Decode the output of `encode_proxy`. The result is shared and must not be modified.

    Use this only for local services. The text in another agent's record has not been validated.
    """
    return msgspec.json.decode(text, type=ProxyDefinition)


def read_proxy(fields: JsonFields) -> ProxyDefinition:
    """Parse a service's `Proxy` block, or raise `FieldError`."""
    proxy = ProxyDefinition(
        destination_service_name=fields.string("DestinationServiceName"),
        destination_service_id=fields.string("DestinationServiceID"),
        local_service_address=fields.string("LocalServiceAddress"),
        local_service_port=_read_port(fields, "LocalServicePort", "Proxy"),
        config=read_proxy_config(fields, PROXY_DEPTH_MAX),
        upstreams=[_read_upstream(one) for one in fields.nested_list("Upstreams") if one],
        mode=read_proxy_mode(fields),
        mesh_gateway=read_mesh_gateway(fields, is_checked_later=True),
        expose=_read_expose(fields.nested("Expose")),
    )
    fields.reject_unsupported(
        {
            "Unix sockets of services": ("LocalServiceSocketPath",),
            "transparent proxies": ("TransparentProxy",),
            "Envoy extensions": ("EnvoyExtensions",),
            "proxy access logs": ("AccessLogs",),
        }
    )
    fields.finish()
    return proxy


def _read_port(fields: JsonFields, name: str, of: str) -> int:
    port = fields.integer(name)
    if not 0 <= port <= PORT_MAX:
        raise fields.error(f"{of}.{name}: must be between 0 and {PORT_MAX}, got {port}")
    return port


def _read_upstream(fields: JsonFields) -> UpstreamDefinition:
    kind = fields.string("DestinationType") or SERVICE
    if kind not in (SERVICE, PREPARED_QUERY):
        raise fields.error(f"Upstreams.DestinationType: expected {SERVICE} or {PREPARED_QUERY}")
    if not (name := fields.string("DestinationName")):
        raise fields.error("Upstreams.DestinationName: an upstream requires a destination name")
    datacenter, address = fields.string("Datacenter"), fields.string("LocalBindAddress")
    if not (port := _read_port(fields, "LocalBindPort", "Upstreams")):
        raise fields.error("Upstreams.LocalBindPort: an upstream requires a local port")
    upstream = UpstreamDefinition(
        destination_type=kind,
        destination_name=name,
        datacenter=datacenter,
        local_bind_address=address,
        local_bind_port=port,
        config=read_proxy_config(fields, UPSTREAM_DEPTH_MAX),
        destination_namespace=read_mode(fields, "DestinationNamespace", "default", "namespaces"),
        destination_partition=read_mode(
            fields, "DestinationPartition", "default", "admin partitions"
        ),
        mesh_gateway=read_mesh_gateway(fields, is_checked_later=True),
    )
    fields.reject_unsupported(
        {
            "cluster peerings": ("DestinationPeer",),
            "named ports in the service mesh": ("DestinationPort",),
            "Unix sockets of upstreams": ("LocalBindSocketPath", "LocalBindSocketMode"),
        }
    )
    fields.skip("CentrallyConfigured")
    fields.finish()
    return upstream


def _read_expose(fields: JsonFields | None) -> Expose:
    if fields is None:
        return Expose()
    paths = [_read_path(one) for one in fields.nested_list("Paths") if one is not None]
    expose = Expose(fields.boolean("Checks"), paths)
    fields.finish()
    return expose


def _read_path(fields: JsonFields) -> ExposedPath:
    path = ExposedPath(
        listener_port=_read_port(fields, "ListenerPort", "Expose.Paths"),
        path=fields.string("Path"),
        local_path_port=_read_port(fields, "LocalPathPort", "Expose.Paths"),
        protocol=fields.string("Protocol") or "http",
    )
    fields.skip("ParsedFromCheck")
    fields.finish()
    return path
