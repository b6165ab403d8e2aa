"""The notices that a server sends to a WAN pool in which its datacenter's name is in use.

The server refuses that pool before it has sent its member list, so only a notice reveals it.
"""

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.tags import is_consul_server
from svcmesh.cluster.wan.names.name_claims import SentLineage

REFUSAL_NOTICE: Final = b"\x83"
"""The first byte of a notice. The datacenter name follows, for the log, or else a `Claimant`."""
SERVERS_MAX: Final = 64
"""The number of servers that are notified of one refusal, and that a notice lists."""


class Claimant(Struct, frozen=True):
    """A cluster that uses a datacenter's name."""

    datacenter: str
    lineage: SentLineage
    servers: Annotated[
        tuple[tuple[Annotated[str, Meta(max_length=64)], int], ...], Meta(max_length=SERVERS_MAX)
    ] = ()
    """The RPC addresses of its servers."""


def send_notices(pool: GossipPool, members: Sequence[Member], own: Claimant) -> None:
    """Notify the live svcmesh servers in `members`, starting with those that have the name."""
    live = [one for one in members if one.status is MemberStatus.ALIVE]
    servers = [one for one in live if not is_consul_server(one.tags)]
    servers.sort(key=lambda one: one.tags.get("dc") != own.datacenter)
    for server in servers[:SERVERS_MAX]:
        pool.send_payload(server.address, REFUSAL_NOTICE + own.datacenter.encode())
        pool.send_payload(server.address, REFUSAL_NOTICE + msgspec.json.encode(own), by_stream=True)


def read_notice_untrusted(notice: bytes) -> Claimant | str:
    """Return the claimant in a notice, or else its text, which should be a datacenter name."""
    body = notice.removeprefix(REFUSAL_NOTICE)
    try:
        return msgspec.json.decode(body, type=Claimant)
    except ValueError, RecursionError:
        return body.decode(errors="replace")
