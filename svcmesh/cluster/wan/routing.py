"""Chooses the next hop of a cross-datacenter request.

A client agent sends it to a local server, and a server sends it to a remote one.
"""

import asyncio
from collections.abc import Callable, Sequence
from math import inf
from typing import Final
from zlib import crc32

from svcmesh.cluster.wan.errors import (
    LocalServersError,
    NoPathError,
    NoServersError,
    UnreachableError,
)
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.cluster.wan.topology import SERVERS_MAX, DcServer, Topology
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc import Address

NO_PATH_S: Final = 60.0
"""How long a local server is tried last for a datacenter that it could not reach."""


class Router:
    """Lists the servers through which this agent reaches a remote datacenter."""

    def __init__(
        self,
        *,
        datacenter: str,
        node_name: str,
        own_servers: Callable[[], Sequence[Address]],
        lost_servers: Callable[[], Sequence[Address]] = tuple,
        servers_in_wan: Callable[[], Sequence[Address]],
        topology: Topology | None,
    ) -> None:
        """See `DatacenterRpc` for the parameters. `datacenter` is in lower case."""
        self._datacenter, self._node_name = datacenter, node_name
        self._own_servers, self._lost_servers, self._topology = own_servers, lost_servers, topology
        self._servers_in_wan = servers_in_wan
        self.is_client: Final = topology is None
        self._listed: BoundedDict[ServerAddress, DcServer] = BoundedDict(SERVERS_MAX)
        """The state of each remote server when `next_hops` last returned it."""
        self._no_path_at: BoundedDict[tuple[Address, str], float] = BoundedDict(SERVERS_MAX)
        """When each local server last reported that it cannot reach a datacenter."""
        self._now = asyncio.get_running_loop().time

    def next_hops(self, datacenter: str) -> Sequence[ServerAddress]:
        """Return the servers to send a request for `datacenter` to, in order of preference.

        Raises:
            NoPathError: On a server, the datacenter is unknown or is the local one.
            UnreachableError: No local server can forward it, or the WAN join is still pending.
        """
        wanted = datacenter.lower()
        if self._topology is None:
            return self._with_path_first(self._local_hops(self._forwarders(wanted)), wanted)
        if wanted == self._datacenter:
            raise NoPathError
        servers = self._topology.servers(wanted)
        if not servers and wanted not in map(str.lower, self._topology.datacenters()):
            raise NoPathError if self._topology.knows_datacenters else UnreachableError
        found = {ServerAddress(server.address, wanted): server for server in servers}
        self._listed.update(found)
        return list(found)

    def _forwarders(self, datacenter: str) -> Sequence[Address]:
        """Return the live local servers that can take a request for `datacenter`."""
        if not (addresses := self._own_servers()):
            raise NoServersError
        if datacenter != self._datacenter and (in_wan := self._servers_in_wan()):
            addresses = [address for address in addresses if address in in_wan]
        if not addresses:
            raise LocalServersError
        return addresses

    def note_no_path(self, to: ServerAddress, datacenter: str) -> None:
        """Record that the local server `to` could not reach `datacenter`."""
        self._no_path_at[to.address, datacenter.lower()] = self._now()

    def _with_path_first(self, hops: list[ServerAddress], datacenter: str) -> list[ServerAddress]:
        if self._no_path_at:
            since = self._now() - NO_PATH_S
            hops.sort(
                key=lambda to: max(since, self._no_path_at.get((to.address, datacenter), since))
            )
        return hops

    def lost_hops(self) -> Sequence[ServerAddress]:
        """Return the local servers that a client agent that is alone can still try for a read."""
        return self._local_hops(self._lost_servers())

    def failed(self, hops: Sequence[ServerAddress]) -> Sequence[ServerAddress]:
        """Return those results of `next_hops` that WAN gossip has declared failed."""
        return [to for to in hops if to in self._listed and not self._listed[to].is_alive]

    def remote_servers(self) -> dict[str, Sequence[ServerAddress]]:
        """Return `next_hops` for each remote datacenter, or nothing on a client agent."""
        names = () if self._topology is None else map(str.lower, self._topology.datacenters())
        return {name: self.next_hops(name) for name in names if name != self._datacenter}

    def distance_s(self, to: ServerAddress) -> float:
        """Return a server's distance from pings or else from gossip; infinite if it is unknown."""
        if not to.datacenter:
            return 0.0
        server = self._listed.get(to)
        return inf if server is None else server.distance_s

    def _local_hops(self, addresses: Sequence[Address]) -> list[ServerAddress]:
        return [ServerAddress(address, "") for address in sorted(addresses, key=self._preference)]

    def _preference(self, address: Address) -> int:
        """Return a sort key that gives each agent its own stable order of servers."""
        return crc32(f"{self._node_name} {address[0]}:{address[1]}".encode())
