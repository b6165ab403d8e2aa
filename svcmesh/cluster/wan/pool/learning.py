"""Learns the known datacenters from the other servers of the local datacenter, after a start.

Gossip does not tell a joining server about members that have already failed. Without this, a server
that is added while a datacenter is down would report that the datacenter does not exist, or
would give its name to a rival (`names/name_claims.py`).
"""

import asyncio
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from typing import Annotated, Final

from msgspec import Meta, Struct

from gossip.types import Address, MemberName, Peer
from svcmesh.catalog.records import U16
from svcmesh.cluster.wan.names.name_claims import CLAIMS_MAX, Lineage, SentLineage
from svcmesh.cluster.wan.topology import DATACENTERS_MAX, SERVERS_MAX
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.events import is_set_within
from svcmesh.net.rpc import Rpc, RpcPool

TIMEOUT_S: Final = 2.0
RETRY_S: Final = 1.0

_Claims = Annotated[list[SentLineage], Meta(max_length=CLAIMS_MAX)]


class WanPeers(Struct, frozen=True, array_like=True):
    peers: Annotated[list[tuple[str, str, U16]], Meta(max_length=SERVERS_MAX)]
    """The name, IP address and gossip port of each alive or failed server of another datacenter."""
    is_complete: bool
    """False if the responding server may not know all datacenters either."""
    has_seen_others: bool = False
    """Whether it has been in contact with another datacenter, and so has heard of all of them."""
    contested: Annotated[dict[str, _Claims], Meta(max_length=DATACENTERS_MAX)] = {}
    """The holder and the rivals of each datacenter name that has rivals."""


class ListWanPeers(Rpc[WanPeers], frozen=True):
    """Asks a local server for the servers of other datacenters that it knows."""

    METHOD = "wan.peers"

    @classmethod
    def response_untrusted(cls, body: object) -> WanPeers:
        found = super().response_untrusted(body)
        try:
            for _, host, _ in found.peers:
                ip_address(host)
        except ValueError as error:
            raise DecodeError(cls.METHOD, str(error)) from error
        return found


class DatacenterLearner:
    """Asks the other local servers until one that knows all datacenters, or all, have responded."""

    def __init__(
        self,
        calls: RpcPool,
        *,
        others: Callable[[], Sequence[tuple[str, int]]],
        add_peers: Callable[[Sequence[Peer]], None],
        add_claims: Callable[[dict[str, list[Lineage]]], None],
    ) -> None:
        """Create the learner without asking.

        Args:
            calls: This server's RPC connections.
            others: Returns the RPC addresses of the other live local servers with a WAN port.
            add_peers: Makes the WAN pool remember and dial the servers of other datacenters.
            add_claims: Receives `WanPeers.contested`.
        """
        self._calls, self._others, self._add_peers = calls, others, add_peers
        self._add_claims = add_claims
        self.has_learned = False
        self.has_seen_others = False
        """Whether a server that responded has been in contact with another datacenter."""
        self._changed = asyncio.Event()

    def note_lan_change(self) -> None:
        self._changed.set()

    async def run(self) -> None:
        """Ask the other servers, and return once there is nothing more to learn."""
        while not self.has_learned:
            self._changed.clear()
            if others := self._others():
                answers = await asyncio.gather(*map(self._ask, others))
                self.has_learned = any(answers) or None not in answers
                await is_set_within(self._changed, RETRY_S)
            else:
                await self._changed.wait()

    async def _ask(self, server: tuple[str, int]) -> bool | None:
        """Return whether the server knows all datacenters, or None if it does not respond."""
        try:
            found = await self._calls.call(server, ListWanPeers(), timeout_s=TIMEOUT_S)
        except SvcmeshError:
            return None
        self._add_peers(
            [Peer(MemberName(name), Address(host, port)) for name, host, port in found.peers]
        )
        self._add_claims(found.contested)
        self.has_seen_others |= found.has_seen_others
        return found.is_complete
