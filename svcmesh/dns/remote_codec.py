"""What DNS in one data center is told of names in another, as it is carried between them.

| asked | answer |
| --- | --- |
| [service, tag or null, version, seconds to wait] | [version, instances] |
| [node, null, version, seconds to wait] | [version, node or null] |

A node is [name, address, metadata, `lan_ipv4`, `lan_ipv6`], an instance [node, service, address,
port, weight, tags, `lan_ipv4`, `lan_ipv6`, whether every check passes]. A version is a text that
means something to the server that gave it. Whoever asks with one gets the answer when what was
asked for has changed since, or the time is over; at once from another server, or with an empty one.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from dnsserver.instances import NodeAnswer, ServiceAnswer
from svcmesh.catalog.records import U16
from svcmesh.net.rpc.bodies import read_untrusted

SERVICE: Final = "names.service"
NODE: Final = "names.node"
"""Methods that servers offer to other data centers."""

INSTANCES_MAX: Final = 1024
"""Of a service with more, other data centers are told of so many, chosen at random."""
VERSION_LENGTH_MAX: Final = 64


class RemoteInstance(Struct, frozen=True):
    """An instance that no critical check excludes."""

    answer: ServiceAnswer
    is_passing: bool


def pack_node(node: NodeAnswer) -> list[Any]:
    """A node, as the body of an answer has it."""
    return [node.name, node.address, node.meta, node.lan_ipv4, node.lan_ipv6]


def pack_instance(instance: RemoteInstance) -> list[Any]:
    """An instance, likewise."""
    answer = instance.answer
    return [
        pack_node(answer.node), answer.service, answer.address, answer.port, answer.weight,
        list(answer.tags), answer.lan_ipv4, answer.lan_ipv6, instance.is_passing,
    ]  # fmt: skip


def unpack_service_untrusted(answer: object) -> tuple[str, Sequence[RemoteInstance]]:
    """The version and the instances of an answer.

    Raises:
        DecodeError: It is none.
    """
    version, instances = read_untrusted(answer, _ServiceAnswer, "dns-names")
    return version, [_instance(*one) for one in instances]


def unpack_node_untrusted(answer: object) -> tuple[str, NodeAnswer | None]:
    """The version and the node of an answer.

    Raises:
        DecodeError: It is none.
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
