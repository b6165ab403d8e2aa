"""Learns the known datacenters from the other servers of the local datacenter, after a start.

Gossip does not tell a joining server about members that have already failed. Without this, a server
that is added while a datacenter is down would report that the datacenter does not exist.
"""

import asyncio
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from typing import Annotated, Final

from msgspec import Meta, Struct

from gossip.types import Address, MemberName, Peer
from svcmesh.catalog.records import U16
from svcmesh.cluster.wan.topology import SERVERS_MAX, ListPlaces
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.events import is_set_within
from svcmesh.net.rpc import ErrorCode, Rpc, RpcError, RpcPool

TIMEOUT_S: Final = 2.0
RETRY_S: Final = 1.0
REFRESH_S: Final = 5.0
"""How often a server of 1.1.0 is asked again while it lists a datacenter that has no member."""


class WanPeers(Struct, frozen=True, array_like=True):
    peers: Annotated[list[tuple[str, str, U16]], Meta(max_length=SERVERS_MAX)]
    """The name, IP address and gossip port of each alive or failed server of another datacenter."""
    is_complete: bool
    """False if the responding server may not know all datacenters either."""
    has_seen_others: bool = False
    """Whether it has been in contact with another datacenter, and so has heard of all of them."""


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
        listed: Callable[[], Sequence[str]],
        add_peers: Callable[[Sequence[Peer]], None],
    ) -> None:
        """Create the learner without asking.

        Args:
            calls: This server's RPC connections.
            others: Returns the RPC addresses of the other live servers of this datacenter.
            listed: Returns the datacenters that the WAN pool knows.
            add_peers: Makes the WAN pool remember and dial the servers of other datacenters.
        """
        self._calls, self._others, self._listed, self._add_peers = calls, others, listed, add_peers
        self.has_learned = False
        self.has_seen_others = False
        """Whether a server that responded has been in contact with another datacenter."""
        self._named: set[str] = set()
        """The datacenters that servers of 1.1.0 list. They do not give the servers' addresses."""
        self._changed = asyncio.Event()

    def note_lan_change(self) -> None:
        self._changed.set()

    def unlisted(self) -> list[str]:
        """Return the datacenters of which only the name was learned."""
        return sorted(self._named.difference(self._listed())) if self._named else []

    async def run(self) -> None:
        """Ask the other servers, and return once there is nothing more to learn."""
        while not self.has_learned or self.unlisted():
            self._changed.clear()
            if others := self._others():
                await self._ask_all(others)
                await is_set_within(self._changed, REFRESH_S if self.has_learned else RETRY_S)
            else:
                await self._changed.wait()
        self._named.clear()

    async def _ask_all(self, others: Sequence[tuple[str, int]]) -> None:
        named: set[str] = set()
        answers = await asyncio.gather(*(self._ask(address, named) for address in others))
        if any(answers) or None not in answers:
            self.has_learned, self._named = True, named

    async def _ask(self, server: tuple[str, int], named: set[str]) -> bool | None:
        """Return whether the server knows all datacenters, or None if it does not respond."""
        try:
            try:
                found = await self._calls.call(server, ListWanPeers(), timeout_s=TIMEOUT_S)
            except RpcError as error:
                if error.code != ErrorCode.UNKNOWN_METHOD:
                    raise
                places = await self._calls.call(server, ListPlaces(), timeout_s=TIMEOUT_S)
                named.update(place.name for place in places)
                return False
        except SvcmeshError:
            return None
        self._add_peers(
            [Peer(MemberName(name), Address(host, port)) for name, host, port in found.peers]
        )
        self.has_seen_others |= found.has_seen_others
        return found.is_complete
