"""Keeps calls away from a local server that belongs to an unrelated cluster.

Gossip can still list an address as a live server after that host has lost its data and founded a
new cluster, in which writes would be acknowledged and then lost. A server therefore names its
cluster on each connection: before `ready`, which costs no round trip, and whenever it changes.

A connection to an unrelated server stays open, so that the server can report a new cluster ID.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc.declarations import Address
from svcmesh.net.rpc.errors import RpcRefusedError

UNRELATED_CLUSTER: Final = "unrelated-cluster"
"""The reason code of a call that was not sent because of the server's cluster."""


class ClusterCheck(Struct, frozen=True):
    """Tells an `RpcPool` which servers of its datacenter it must not call."""

    is_unrelated: Callable[[Address, str], bool]
    """Receives a server's address, and the untrusted text with which it names its cluster."""
    probes: frozenset[str]
    """The methods that are sent to any server, because their purpose is to inspect it."""


def unrelated_error(server: Address) -> RpcRefusedError:
    text = f"the server at {join_host_port(*server)} belongs to an unrelated cluster"
    return RpcRefusedError(text, is_listening=True, reason=UNRELATED_CLUSTER)
