"""WAN information for agents that are not in the WAN pool.

A client agent queries a local server. A server with WAN gossip disabled knows only its own
datacenter, and queries another server for the datacenters to fail over to.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from typing import ClassVar, Final, Protocol

from gossip import KeyReport
from gossip.serf.events import Member
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.rpc_methods import Caller
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.distances import Distances, ListDistances, by_distance
from svcmesh.cluster.wan.pool.wan_keys import (
    ChangeKeys,
    KeyChange,
    UnverifiedTokenError,
    WanKeysError,
    forward_key_change,
    serve,
)
from svcmesh.cluster.wan.summaries.listing import GlobalService, ListGlobalServices, global_services
from svcmesh.cluster.wan.topology import (
    DcPlace,
    DcServer,
    ListPlaces,
    dc_server,
    nearest_first,
    places,
    servers_in_wan,
)
from svcmesh.errors import JoinError, SvcmeshError
from svcmesh.net.rpc import (
    Address,
    ErrorCode,
    Rpc,
    RpcError,
    RpcMethods,
    RpcPool,
    RpcRefusedError,
    call_any,
)

ASK_TIMEOUT_S: Final = 2.0
ASKED_MAX: Final = 3
"""The maximum number of servers to try."""


class _NonMember:
    """The base class for agents outside the WAN pool. `why` is the error text for joins."""

    pool = None
    ping_times = None

    def __init__(self, datacenter: str, lan: LanPool, why: str) -> None:
        self._datacenter, self._lan, self._why = datacenter, lan, why

    def members(self) -> Sequence[Member]:
        """Return no members, because this agent is not in the WAN pool."""
        return ()

    def stats(self) -> dict[str, object]:
        """Return no statistics, because this agent is not in the WAN pool."""
        return {}

    async def join(self, address: str) -> int:
        """Raise JoinError, because this agent cannot join the WAN pool."""
        raise JoinError(self._why)

    def servers(self, datacenter: str) -> list[DcServer]:
        """Return the local datacenter's svcmesh servers, or [] for any other datacenter."""
        if datacenter.lower() != self._datacenter:
            return []
        gossip = self._lan.pool.gossip
        here = gossip.coordinate()
        found = []
        for member in self._lan.servers:
            where = gossip.cached_coordinate(member.name)
            server = dc_server(member, self._datacenter, where, here=here)
            if server is not None and server.is_svcmesh:
                found.append(server)
        return nearest_first(found)


class WanViaServers(_NonMember):
    """A client agent's view of the WAN, fetched from a local server."""

    methods: ClassVar[RpcMethods] = {}

    def __init__(self, datacenter: str, lan: LanPool, calls: RpcPool) -> None:
        super().__init__(datacenter, lan, "Must be a server to join WAN cluster")
        self._calls = calls
        self._places = [DcPlace(datacenter, ())]
        self._distances: Distances = {}
        self._has_list = False

    @property
    def knows_datacenters(self) -> bool:
        """Whether a server has listed the datacenters."""
        return self._has_list

    def datacenters(self) -> list[str]:
        """Return the datacenters from the latest server response, the local one first."""
        return [place.name for place in self._places]

    async def places(self) -> list[DcPlace]:
        """Fetch all datacenters' server coordinates. Return cached ones if no server responds."""
        if found := await self._query(ListPlaces()):
            self._places, self._has_list = found, True
        return self._places

    async def places_by_distance(self) -> list[DcPlace]:
        """Like `places`, but an unreachable datacenter keeps its position."""
        found, distances = await asyncio.gather(self.places(), self._query(ListDistances()))
        if distances is not None:
            if not self._has_list:
                # A server whose list is incomplete still reports the datacenters that it reaches.
                found = [*found, *(DcPlace(name, ()) for name in distances)]
            # A server that has just restarted lacks some.
            known = self._distances | distances
            self._distances = {one.name: known[one.name] for one in found if one.name in known}
        return by_distance(found, self._distances)

    async def services(self) -> list[GlobalService] | None:
        """Fetch the services of all datacenters. Return None if no server responds."""
        return await self._query(ListGlobalServices())

    async def change_keys(self, change: KeyChange) -> KeyReport | None:
        """Forward a WAN keyring operation to a local server; see `wan_keys.ChangeKeys`."""
        failure = WanKeysError("cannot manage the WAN keyring: no server is reachable")
        for server in self._servers_to_ask():
            try:
                return await forward_key_change(self._calls, server, change)
            except RpcRefusedError:
                continue
            except UnverifiedTokenError as error:
                failure = error
        raise failure

    async def _query[T](self, request: Rpc[T]) -> T | None:
        servers = self._servers_to_ask()
        try:
            return await call_any(self._calls, servers, request, timeout_s=ASK_TIMEOUT_S)
        except SvcmeshError:
            return None

    def _servers_to_ask(self) -> list[Address]:
        nearest = [server.address for server in self.servers(self._datacenter)]
        if in_wan := servers_in_wan(self._lan.servers):
            nearest = [address for address in nearest if address in in_wan]
        return self._calls.watchdog.responsive_first(nearest)[:ASKED_MAX]


class WanViaOtherServers(WanViaServers):
    """The datacenters that a server without a WAN port fails over to, through the other servers."""

    @property
    def knows_datacenters(self) -> bool:
        return super().knows_datacenters or not servers_in_wan(self._lan.servers)

    async def places_by_distance(self) -> list[DcPlace]:
        if not servers_in_wan(self._lan.servers):
            return [DcPlace(self._datacenter, ())]
        return await super().places_by_distance()


class WanDisabled(_NonMember):
    """The WAN view of a server with `ports.serf_wan` set to -1: only the local datacenter."""

    knows_datacenters, is_learning = True, False

    def __init__(self, datacenter: str, lan: LanPool, view: CatalogView) -> None:
        # Imported lazily: only servers need it.
        from svcmesh.cluster.wan.summaries.counting import ServiceCounts

        super().__init__(datacenter, lan, "WAN gossip is turned off (ports.serf_wan)")
        self._counts = ServiceCounts(view)
        self.methods = offered(self)

    def datacenters(self) -> list[str]:
        """Return only the local datacenter."""
        return [self._datacenter]

    async def places(self) -> list[DcPlace]:
        """Return the LAN coordinates of the local datacenter's servers."""
        return places(self.servers(self._datacenter), [self._datacenter])

    def distances(self) -> Distances:
        return {}

    async def services(self) -> list[GlobalService]:
        """Return the local datacenter's services with their instance counts."""
        counts = dict(self._counts.all())
        return global_services([(self._datacenter, {})], self._datacenter, counts)

    async def change_keys(self, change: KeyChange) -> KeyReport | None:
        """Return None, because there is no WAN pool."""
        return None


class DatacenterSource(Protocol):
    """A server's source of datacenter information, with or without WAN gossip."""

    @property
    def knows_datacenters(self) -> bool: ...

    @property
    def is_learning(self) -> bool: ...

    async def places(self) -> list[DcPlace]: ...

    def distances(self) -> Distances: ...

    async def services(self) -> list[GlobalService]: ...

    @property
    def change_keys(self) -> ChangeKeys: ...


def offered(server: DatacenterSource) -> RpcMethods:
    """Return the RPC methods that a server offers to agents outside the WAN pool."""

    def require_known_datacenters() -> None:
        if not server.knows_datacenters:
            # The client agent must not conclude that there are no other datacenters.
            raise RpcError(
                ErrorCode.UNREACHABLE, "this server has not reached the other datacenters yet"
            )

    async def complete[T](listing: Awaitable[T]) -> T:
        found = await listing
        require_known_datacenters()
        return found

    async def handle_places(_: ListPlaces, __: float) -> list[DcPlace]:
        found = await server.places()
        # A restarted server lists the datacenters that it remembers, even before it reaches one.
        if len(found) < 2 or server.is_learning:
            require_known_datacenters()
        return found

    async def handle_distances(_: ListDistances, __: float) -> Distances:
        return server.distances()

    async def handle_services(
        _: ListGlobalServices, __: float, caller: Caller | None
    ) -> list[GlobalService]:
        if caller is None:
            return await complete(server.services())
        authorizer = await caller.authorizer()
        found = await complete(server.services())
        return [
            one for one in found if authorizer.allows(Resource.SERVICE, AccessLevel.READ, one[0])
        ]

    return {
        **ListPlaces.handled_by(handle_places),
        **ListDistances.handled_by(handle_distances),
        **ListGlobalServices.handled_by(handle_services),
        **KeyChange.handled_by(lambda change, _: serve(server.change_keys, change)),
    }
