"""Schemas of the fields that `?filter=` can select in each list, under their JSON names."""

from collections.abc import Callable
from typing import Any, Final

import orjson

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api.common.rows import agent_addresses, row_addresses
from svcmesh.lib.filters.schema import (
    Flag,
    Group,
    GroupList,
    Number,
    Schema,
    Text,
    TextList,
    ValueMap,
)


def _in_json(name: str, absent: object) -> Callable[[Any], Any]:
    """Return a getter for the JSON field `name` that yields `absent` if it is unset or empty."""
    return lambda value: value.get(name) or absent


def _texts(*names: str) -> Schema:
    return {name: Text(_in_json(name, "")) for name in names}


def _number(name: str) -> Schema:
    return {name: Number(_in_json(name, 0))}


def _flag(name: str) -> Schema:
    return {name: Flag(_in_json(name, False))}


_GATEWAY: Final[Schema] = {"MeshGateway": Group(_texts("Mode"), _in_json("MeshGateway", {}))}
_EXPOSED_PATH: Final[Schema] = {
    **_texts("Path", "Protocol"),
    **_number("ListenerPort"),
    **_number("LocalPathPort"),
    **_flag("ParsedFromCheck"),
}
_UPSTREAM: Final[Schema] = {
    **_texts("DestinationType", "DestinationNamespace", "DestinationName", "Datacenter"),
    **_texts("LocalBindAddress"),
    **_number("LocalBindPort"),
    **_GATEWAY,
}
_EXPOSED: Final[Schema] = {
    **_flag("Checks"),
    "Paths": GroupList(_in_json("Paths", ()), _EXPOSED_PATH),
}
_PROXY: Final = Group(
    {
        **_texts("DestinationServiceName", "DestinationServiceID", "LocalServiceAddress", "Mode"),
        **_number("LocalServicePort"),
        "Upstreams": GroupList(_in_json("Upstreams", ()), _UPSTREAM),
        **_GATEWAY,
        "Expose": Group(_EXPOSED, _in_json("Expose", {})),
    },
    # Only service mesh records have a proxy configuration.
    lambda row: orjson.loads(getattr(row.record, "proxy", "") or "{}"),
)
_CONNECT: Final = Group({"Native": Flag(lambda row: getattr(row.record, "is_native", False))})
_KIND: Final = Text(lambda row: getattr(row.record, "kind", ""))
_ADDRESS: Final = Group(
    {
        "Address": Text(lambda tagged: tagged["Address"]),
        "Port": Number(lambda tagged: tagged["Port"]),
    }
)
_WEIGHTS: Final[Schema] = {
    "Passing": Number(lambda record: record.weight_passing),
    "Warning": Number(lambda record: record.weight_warning),
}

_NAMED_PORT: Final[Schema] = {
    "Name": Text(lambda named: named.name),
    "Port": Number(lambda named: named.port),
    "Default": Flag(lambda named: named.is_default),
}
_PORTS: Final = GroupList(lambda row: row.record.ports, _NAMED_PORT)
_LOCALITY: Final[Schema] = {
    "Region": Text(lambda record: record.locality.region if record.locality else ""),
    "Zone": Text(lambda record: record.locality.zone if record.locality else ""),
}

NODE: Final[Schema] = {
    "ID": Text(lambda node: node.id),
    "Node": Text(lambda node: node.name),
    "Address": Text(lambda node: node.body.address),
    "Datacenter": Text(lambda node: node.body.datacenter),
    "TaggedAddresses": ValueMap(lambda node: node.body.tagged_addresses, Text()),
    "Meta": ValueMap(lambda node: node.body.meta, Text()),
    "Locality": Group(_LOCALITY, lambda node: node.body),
}
"""Filter selectors for a `NodeRow`."""

CATALOG_SERVICE: Final[Schema] = {
    "ID": Text(lambda row: row.node.id),
    "Node": Text(lambda row: row.node.name),
    "Address": Text(lambda row: row.node.body.address),
    "Datacenter": Text(lambda row: row.node.body.datacenter),
    "TaggedAddresses": ValueMap(lambda row: row.node.body.tagged_addresses, Text()),
    "NodeMeta": ValueMap(lambda row: row.node.body.meta, Text()),
    "ServiceKind": _KIND,
    "ServiceID": Text(lambda row: row.record.id),
    "ServiceName": Text(lambda row: row.record.name),
    "ServiceTags": TextList(lambda row: row.record.tags),
    "ServiceAddress": Text(lambda row: row.record.address),
    "ServiceTaggedAddresses": ValueMap(row_addresses, _ADDRESS),
    "ServiceWeights": Group(_WEIGHTS, lambda row: row.record),
    "ServiceMeta": ValueMap(lambda row: row.record.meta, Text()),
    "ServicePort": Number(lambda row: row.record.port),
    "ServicePorts": _PORTS,
    "ServiceSocketPath": Text(lambda row: row.record.socket_path),
    "ServiceLocality": Group(_LOCALITY, lambda row: row.record),
    "ServiceEnableTagOverride": Flag(lambda row: row.record.enable_tag_override),
    "ServiceProxy": _PROXY,
    "ServiceConnect": _CONNECT,
}
"""Filter selectors for a `ServiceRow` as rendered by `catalog_service_json`."""

NODE_SERVICE: Final[Schema] = {
    "Kind": _KIND,
    "ID": Text(lambda row: row.record.id),
    "Service": Text(lambda row: row.record.name),
    "Tags": TextList(lambda row: row.record.tags),
    "Address": Text(lambda row: row.record.address),
    "TaggedAddresses": ValueMap(row_addresses, _ADDRESS),
    "Meta": ValueMap(lambda row: row.record.meta, Text()),
    "Port": Number(lambda row: row.record.port),
    "Ports": _PORTS,
    "SocketPath": Text(lambda row: row.record.socket_path),
    "Locality": Group(_LOCALITY, lambda row: row.record),
    "Weights": Group(_WEIGHTS, lambda row: row.record),
    "EnableTagOverride": Flag(lambda row: row.record.enable_tag_override),
    "Proxy": _PROXY,
    "Connect": _CONNECT,
}
"""Filter selectors for a `ServiceRow` as rendered by `node_service_json`."""

CHECK: Final[Schema] = {
    "Node": Text(lambda row: row.node.name),
    "CheckID": Text(lambda row: row.record.id),
    "Name": Text(lambda row: row.record.name),
    "Status": Text(lambda row: row.record.status),
    "Notes": Text(lambda row: row.record.notes),
    "Output": Text(lambda row: row.record.output),
    "ServiceID": Text(lambda row: row.record.service_id),
    "ServiceName": Text(lambda row: row.record.service_name),
    "ServiceTags": TextList(lambda row: row.record.service_tags),
    "Type": Text(lambda row: row.record.type),
}
"""Filter selectors for a `CheckRow`, or any object with `node.name` and a check `record`."""

HEALTH: Final[Schema] = {
    "Node": Group(NODE, lambda row: row.node),
    "Service": Group(NODE_SERVICE),
    "Checks": GroupList(lambda row: (*row.node.node_checks, *row.checks), CHECK),
}
"""Filter selectors for a `ServiceRow` as rendered by `health_json`."""


def node_info(acl_filter: ResultFilter) -> Schema:
    """Return filter selectors for the web UI's node list, without rows that ACLs hide."""
    return {
        **{name: selector for name, selector in NODE.items() if name != "Datacenter"},
        "Services": GroupList(
            lambda node: [*filter(acl_filter.instances, node.services.values())], NODE_SERVICE
        ),
        "Checks": GroupList(lambda node: [*filter(acl_filter.checks, node.all_checks())], CHECK),
    }


AGENT_SERVICE: Final[Schema] = {
    **NODE_SERVICE,
    "TaggedAddresses": ValueMap(lambda definition: agent_addresses(definition.record), _ADDRESS),
}
"""Filter selectors for a `ServiceDefinition` as rendered by `definition_json`."""
