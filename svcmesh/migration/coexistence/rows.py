"""Parses Consul's service and node responses into svcmesh catalog rows."""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct, field

from svcmesh.catalog.records import (
    CheckRecord,
    NamedPort,
    NodeId,
    NodeRecord,
    ServiceRecord,
    TaggedAddress,
)
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.net.rpc.bodies import decode_untrusted

REASON: Final = "consul-answer"
NUMBER_MAX: Final = 65535


class _Tagged(Struct, rename="pascal"):
    address: str = ""
    port: int = 0


class _NamedPort(Struct, rename="pascal"):
    name: str = ""
    port: int = 0
    default: bool = False


class _Weights(Struct, rename="pascal"):
    passing: int = 1
    warning: int = 1


class _Node(Struct, rename="pascal"):
    node: str
    address: str
    id: str = field(name="ID", default="")
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None


class _Service(Struct, rename="pascal"):
    service: str
    id: str = field(name="ID", default="")
    tags: tuple[str, ...] | None = None
    address: str = ""
    tagged_addresses: dict[str, _Tagged] | None = None
    meta: dict[str, str] | None = None
    port: int = 0
    ports: list[_NamedPort] | None = None
    weights: _Weights = field(default_factory=_Weights)


class _Check(Struct, rename="pascal"):
    id: str = field(name="CheckID")
    status: str
    name: str = ""
    output: str = ""
    service_id: str = field(name="ServiceID", default="")


class _Instance(Struct, rename="pascal"):
    node: _Node
    service: _Service
    checks: list[_Check] | None = None


class _Selected(Struct, rename="pascal"):
    """The response to executing a prepared query."""

    service: str = ""
    nodes: list[_Instance] | None = None
    dns: dict[str, str] = field(name="DNS", default_factory=dict)
    datacenter: str = ""
    failovers: int = 0


class _ServiceId(Struct):
    id: str = field(name="ID")


class _NodeInfo(Struct, rename="pascal"):
    services: list[_ServiceId] | None = None
    checks: list[_Check] | None = None


class _OneNode(Struct, rename="pascal"):
    node: _Node


class NodeChecks(Struct, frozen=True):
    """A node's checks, grouped by service ID. Node-level checks are under the empty ID."""

    by_service: Mapping[str, list[CheckRecord]]

    def of(self, service_id: str) -> list[CheckRecord]:
        """Return the node-level checks, plus those of `service_id` unless it is empty.

        Raises:
            KeyError: The node has no such service.
        """
        own = self.by_service[""]
        return own + self.by_service[service_id] if service_id else own


class Selected(Struct, frozen=True):
    """The result of a prepared query."""

    service: str
    rows: list[ServiceRow]
    datacenter: str
    ttl: str
    """The DNS TTL as a duration string. Empty means the service's TTL."""
    failovers: int


_INSTANCES: Final = msgspec.json.Decoder(list[_Instance])
_SELECTED: Final = msgspec.json.Decoder(_Selected)
_NODE_INFO: Final = msgspec.json.Decoder(_NodeInfo | None)
_ONE_NODE: Final = msgspec.json.Decoder(_OneNode | None)
_NODES: Final = msgspec.json.Decoder(list[_Node])


def instances_untrusted(body: bytes) -> list[ServiceRow]:
    """Parse a `/v1/health/service/:name` response.

    Raises:
        DecodeError: The response is malformed.
    """
    return [_instance(instance) for instance in decode_untrusted(_INSTANCES.decode, body, REASON)]


def selected_untrusted(body: bytes) -> Selected:
    """Parse a `/v1/query/:name/execute` response.

    Raises:
        DecodeError: The response is malformed.
    """
    found = decode_untrusted(_SELECTED.decode, body, REASON)
    rows = [_instance(instance) for instance in found.nodes or ()]
    return Selected(
        found.service, rows, found.datacenter, found.dns.get("TTL", ""), found.failovers
    )


def node_untrusted(body: bytes) -> NodeRow | None:
    """Parse a `/v1/catalog/node/:name` response. Return None if the node does not exist.

    Raises:
        DecodeError: The response is malformed.
    """
    found = decode_untrusted(_ONE_NODE.decode, body, REASON)
    return None if found is None else _node(found.node)


def node_checks_untrusted(body: bytes) -> NodeChecks | None:
    """Parse a `/v1/internal/ui/node/:name` response. Return None if the node does not exist.

    Raises:
        DecodeError: The response is malformed.
    """
    found = decode_untrusted(_NODE_INFO.decode, body or b"null", REASON)
    if found is None:
        return None
    checks: dict[str, list[CheckRecord]] = {"": []}
    for service in found.services or ():
        checks[service.id] = []
    for check in found.checks or ():
        checks.setdefault(check.service_id, []).append(_check(check))
    return NodeChecks(checks)


def nodes_untrusted(body: bytes) -> list[NodeRow]:
    """Parse a `/v1/catalog/nodes` response.

    Raises:
        DecodeError: The response is malformed.
    """
    return [_node(node) for node in decode_untrusted(_NODES.decode, body, REASON)]


def _node(given: _Node) -> NodeRow:
    row = NodeRow(NodeId(given.id) if given.id else None, given.node.lower(), given.node)
    row.record = NodeRecord(
        given.node,
        given.address,
        given.datacenter,
        given.tagged_addresses or {},
        given.meta or {},
    )
    row.is_shown = True
    return row


def _instance(given: _Instance) -> ServiceRow:
    node, service = _node(given.node), given.service
    default_ports = (named.port for named in service.ports or () if named.default)
    record = ServiceRecord(
        id=service.id or service.service,
        name=service.service,
        tags=service.tags or (),
        port=_number(service.port or next(default_ports, 0)),
        address=service.address,
        tagged_addresses={
            tag: TaggedAddress(tagged.address, _number(tagged.port))
            for tag, tagged in (service.tagged_addresses or {}).items()
        },
        meta=service.meta or {},
        weight_passing=_number(service.weights.passing),
        weight_warning=_number(service.weights.warning),
        ports=tuple(
            NamedPort(one.name, _number(one.port), one.default) for one in service.ports or ()
        ),
    )
    row = node.services[record.id] = ServiceRow(node, record)
    checks: dict[str, tuple[CheckRow, ...]] = {}
    for check in given.checks or ():
        node.checks[check.id] = found = CheckRow(node, _check(check))
        checks[check.service_id] = (*checks.get(check.service_id, ()), found)
    node.checks_by_service = checks
    return row


def _check(given: _Check) -> CheckRecord:
    return CheckRecord(
        id=given.id,
        name=given.name,
        status=given.status,
        output=given.output,
        service_id=given.service_id,
    )


def _number(given: int) -> int:
    """Truncate a port or weight to the 16 bits that DNS allows."""
    return given & NUMBER_MAX
