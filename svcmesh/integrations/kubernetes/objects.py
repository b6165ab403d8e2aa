"""Decodes Services, EndpointSlices and Nodes, and keeps only the fields that affect the catalog.

Two versions of an object are therefore equal after an irrelevant update, such as a node's
heartbeat. This module does no I/O.
"""

import re
from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta, Raw, Struct

from dnsserver.wire.addresses import normalize_address
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.strings import quote

ANNOTATION_PREFIX: Final = "consul.hashicorp.com/service-"
QUOTED_CHARS_MAX: Final = 80

_SUBDOMAIN: Final = re.compile(r"(?=.{1,253}\Z)[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*\.?")
_POD_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")


class InvalidObjectError(SvcmeshError):
    """A Kubernetes object cannot be used. Other objects are unaffected."""


def quoted(text: str) -> str:
    """Shorten untrusted text and escape its control characters, for use in a message."""
    return quote(text[:QUOTED_CHARS_MAX]) + ("..." if len(text) > QUOTED_CHARS_MAX else "")


class ObjectKey(NamedTuple):
    namespace: str
    """Empty for a Node."""
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


class Condition(IntEnum):
    """The state of an endpoint. A higher value is better."""

    TERMINATING = 0
    NOT_READY = 1
    DRAINING = 2
    """Terminating, but still serving."""
    READY = 3


_Name = Annotated[str, Meta(max_length=253)]
_PortNumber = Annotated[int, Meta(ge=0, le=65535)]


class Port(Struct, frozen=True, gc=False, rename="camel"):
    """A port of a Service. `node_port` is 0 if it has none."""

    name: _Name = ""
    port: _PortNumber = 0
    node_port: _PortNumber = 0


class Service(Struct, frozen=True):
    type: str
    annotations: dict[str, str]
    """The annotations that start with `ANNOTATION_PREFIX`, without that prefix."""
    ports: tuple[Port, ...]
    load_balancers: tuple[str, ...]
    """IP addresses and host names."""
    uid: str
    ip_families: tuple[str, ...]
    """`IPv4`, `IPv6` or both."""
    has_external_ips: bool


class Endpoint(Struct, frozen=True, gc=False):
    address: str
    condition: Condition
    pod: str
    """Empty if the endpoint is not a pod."""
    node: str
    zone: str


class EndpointSlice(Struct, frozen=True):
    ports: dict[str, int]
    endpoints: tuple[Endpoint, ...]


class Node(Struct, frozen=True):
    addresses: tuple[str, ...] = ()
    """The addresses of type `InternalIP`."""
    region: str = ""
    zone: str = ""


class Unreadable(Struct, frozen=True):
    """Stands in for an object that has a name, but is otherwise invalid."""

    reason: str


class Decoded(Struct, frozen=True):
    """An object from a list or a watch event."""

    key: ObjectKey
    service: str
    """The name of the Service that an EndpointSlice belongs to, or ""."""
    value: Service | EndpointSlice | Node | Unreadable


class Resource(NamedTuple):
    """A type of object that the agent lists and watches."""

    name: str
    """The name in RBAC rules."""
    group_path: str
    decode: Callable[[Raw], Service | EndpointSlice | Node]


def decode_untrusted(resource: Resource, raw: Raw) -> Decoded:
    """Decode one object. If only its name is valid, the result's value is `Unreadable`.

    Raises:
        msgspec.DecodeError: The object has no name.
    """
    metadata = msgspec.json.decode(raw, type=_Identified).metadata
    key = ObjectKey(metadata.namespace, metadata.name)
    try:
        return Decoded(key, metadata.labels.service, resource.decode(raw))
    except (msgspec.DecodeError, UnicodeError, InvalidObjectError) as error:
        return Decoded(key, metadata.labels.service, Unreadable(str(error)))


# The remaining classes have the shape of the API's JSON.


class _ServiceLabel(Struct, frozen=True):
    service: str = msgspec.field(name="kubernetes.io/service-name", default="")


class _Identity(Struct):
    name: _Name
    namespace: _Name = ""
    labels: _ServiceLabel = _ServiceLabel()


class _Identified(Struct):
    metadata: _Identity


class _Annotated(Struct):
    uid: _Name = ""
    annotations: dict[str, str] | None = None


class _ServiceSpec(Struct, frozen=True):
    type: str = "ClusterIP"
    ports: tuple[Port, ...] | None = None
    ip_families: tuple[_Name, ...] | None = msgspec.field(name="ipFamilies", default=None)
    external_ips: tuple[str, ...] | None = msgspec.field(name="externalIPs", default=None)


class _Ingress(Struct):
    ip: str = ""
    hostname: str = ""


class _LoadBalancer(Struct, frozen=True):
    ingress: tuple[_Ingress, ...] | None = None


class _ServiceStatus(Struct, frozen=True, rename="camel"):
    load_balancer: _LoadBalancer = _LoadBalancer()


class _Service(Struct):
    metadata: _Annotated
    spec: _ServiceSpec = _ServiceSpec()
    status: _ServiceStatus = _ServiceStatus()


def _decode_service(raw: Raw) -> Service:
    found = msgspec.json.decode(raw, type=_Service)
    annotations = {
        key.removeprefix(ANNOTATION_PREFIX): value
        for key, value in (found.metadata.annotations or {}).items()
        if key.startswith(ANNOTATION_PREFIX)
    }
    ingress = (one.ip or one.hostname for one in found.status.load_balancer.ingress or ())
    return Service(
        found.spec.type,
        annotations,
        found.spec.ports or (),
        (*filter(None, ingress),),
        found.metadata.uid,
        found.spec.ip_families or ("IPv4", "IPv6"),
        bool(found.spec.external_ips),
    )


class _Conditions(Struct, frozen=True):
    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class _Reference(Struct, frozen=True):
    kind: str = ""
    name: str = ""


class _Endpoint(Struct, rename="camel"):
    addresses: Annotated[list[str], Meta(min_length=1)]
    conditions: _Conditions = _Conditions()
    target_ref: _Reference | None = None
    node_name: _Name | None = None
    zone: _Name | None = None


class _EndpointPort(Struct):
    name: _Name | None = None
    port: _PortNumber | None = None


class _EndpointSlice(Struct):
    endpoints: list[_Endpoint] | None = None
    ports: list[_EndpointPort] | None = None


def _decode_slice(raw: Raw) -> EndpointSlice:
    found = msgspec.json.decode(raw, type=_EndpointSlice)
    ports = {one.name or "": one.port for one in found.ports or () if one.port}
    return EndpointSlice(ports, tuple(map(_endpoint, found.endpoints or ())))


def _endpoint(found: _Endpoint) -> Endpoint:
    conditions, target = found.conditions, found.target_ref
    if conditions.ready is not False:
        condition = Condition.READY
    elif conditions.terminating:
        # Like `ready`, `serving` is true if it is absent.
        condition = Condition.TERMINATING if conditions.serving is False else Condition.DRAINING
    else:
        condition = Condition.NOT_READY
    # The API server does not validate the reference, and the name becomes part of an ID.
    pod = (
        target.name if target and target.kind == "Pod" and _POD_NAME.fullmatch(target.name) else ""
    )
    # Kubernetes defines no meaning for an endpoint's further addresses.
    address = checked_address(found.addresses[0])
    return Endpoint(address, condition, pod, found.node_name or "", found.zone or "")


def checked_address(text: str) -> str:
    """Return an IP address in canonical form, or a host name unchanged.

    Raises:
        InvalidObjectError: `text` is neither.
    """
    if address := normalize_address(text):
        return address
    if _SUBDOMAIN.fullmatch(text) and not text.replace(".", "").isdecimal():
        return text
    raise InvalidObjectError(f"expected an IP address or a host name, got {quoted(text)}")


class _Topology(Struct, frozen=True):
    region: _Name = msgspec.field(name="topology.kubernetes.io/region", default="")
    zone: _Name = msgspec.field(name="topology.kubernetes.io/zone", default="")


class _Located(Struct):
    labels: _Topology = _Topology()


class _NodeAddress(Struct):
    type: str
    address: str


class _NodeStatus(Struct, frozen=True):
    addresses: tuple[_NodeAddress, ...] | None = None


class _Node(Struct):
    metadata: _Located
    status: _NodeStatus = _NodeStatus()


def _decode_node(raw: Raw) -> Node:
    found = msgspec.json.decode(raw, type=_Node)
    internal = (one.address for one in found.status.addresses or () if one.type == "InternalIP")
    labels = found.metadata.labels
    return Node((*filter(None, map(normalize_address, internal)),), labels.region, labels.zone)


SERVICES: Final = Resource("services", "/api/v1", _decode_service)
ENDPOINT_SLICES: Final = Resource("endpointslices", "/apis/discovery.k8s.io/v1", _decode_slice)
NODES: Final = Resource("nodes", "/api/v1", _decode_node)
RESOURCES: Final = (SERVICES, ENDPOINT_SLICES, NODES)
