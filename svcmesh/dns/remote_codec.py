"""Wire format of DNS lookups between datacenters.

| request | response |
| --- | --- |
| [service, tag or null, version, seconds to wait] | [version, instances] |
| [node, null, version, seconds to wait] | [version, node or null] |

A node is [name, address, metadata, `lan_ipv4`, `lan_ipv6`]. An instance is [node, service, address,
port, weight, tags, `lan_ipv4`, `lan_ipv6`, whether every check passes]. A version is an opaque
string that only the server that issued it can interpret. A request with that server's current
version blocks until the result changes or the wait elapses. Any other request returns immediately.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from dnsserver.instances import NodeAnswer, ServiceAnswer
from svcmesh.catalog.records import U16
from svcmesh.net.rpc.bodies import read_untrusted

SERVICE: Final = "names.service"
NODE: Final = "names.node"
"""RPC methods that servers expose to other datacenters."""

INSTANCES_MAX: Final = 1024
"""Maximum instances per response. For a larger service, a random subset is sent."""
VERSION_LENGTH_MAX: Final = 64


class RemoteInstance(Struct, frozen=True):
    """A service instance in another datacenter that has no critical check."""

    answer: ServiceAnswer
    is_passing: bool


def pack_node(node: NodeAnswer) -> list[Any]:
    """Encode a node as a list for an RPC response."""
    return [node.name, node.address, node.meta, node.lan_ipv4, node.lan_ipv6]


def pack_instance(instance: RemoteInstance) -> list[Any]:
    """Encode a service instance as a list for an RPC response."""
    answer = instance.answer
    return [
        pack_node(answer.node), answer.service, answer.address, answer.port, answer.weight,
        list(answer.tags), answer.lan_ipv4, answer.lan_ipv6, instance.is_passing,
    ]  # fmt: skip


def unpack_service_untrusted(answer: object) -> tuple[str, Sequence[RemoteInstance]]:
    """Decode a `names.service` response into its version and instances.

    Raises:
        DecodeError: The response is malformed.
    """
    version, instances = read_untrusted(answer, _ServiceAnswer, "dns-names")
    return version, [_instance(*fields) for fields in instances]


def unpack_node_untrusted(answer: object) -> tuple[str, NodeAnswer | None]:
    """Decode a `names.node` response into its version and node, which is None if unknown.

    Raises:
        DecodeError: The response is malformed.
    """
    version, node = read_untrusted(answer, _NodeAnswer, "dns-names")
    return version, None if node is None else NodeAnswer(*node)


_Version = Annotated[str, Meta(max_length=VERSION_LENGTH_MAX)]
_Node = tuple[str, str, dict[str, str], str, str]
_Instance = tuple[_Node, str, str, U16, U16, tuple[str, ...], str, str, bool]
_NodeAnswer = tuple[_Version, _Node | None]
_ServiceAnswer = tuple[_Version, Annotated[list[_Instance], Meta(max_length=INSTANCES_MAX)]]


def _instance(node: _Node, *fields: Any) -> RemoteInstance:  # noqa: ANN401 -- as in `_Instance`
    *answer, is_passing = fields
    return RemoteInstance(ServiceAnswer(NodeAnswer(*node), *answer), is_passing)
