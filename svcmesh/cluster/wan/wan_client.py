"""The WAN as an agent sees it that is not in its pool.

A client agent asks a server of its data center. A server whose WAN gossip is turned off knows of
its own data center only.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import ClassVar, Final, Protocol, TypeVar

from gossip import KeyReport
from gossip.serf.events import Member
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.rpc_methods import AllowedCallers, Caller, Offers, RpcMethod, SelfAuthorizing
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.summaries.counting import ServiceCounts
from svcmesh.cluster.wan.summaries.listing import (
    GlobalService,
    global_services,
    unpack_services_untrusted,
)
from svcmesh.cluster.wan.topology import (
    DcPlace,
    DcServer,
    dc_server,
    nearest_first,
    places,
    unpack_places_untrusted,
)
from svcmesh.cluster.wan.wan_keys import (
    KEYS,
    ChangeKeys,
    KeyChange,
    WanKeysError,
    ask_server,
    missing_to_change_keys,
    serve,
)
from svcmesh.errors import DecodeError, JoinError
from svcmesh.net.rpc import (
    Body,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)

T = TypeVar("T")

PLACES: Final = "wan.places"
"""The call: no body; the answer is a list of `DcPlace`."""
SERVICES: Final = "wan.services"
"""Likewise, of `GlobalService`."""
ASK_TIMEOUT_S: Final = 2.0
ASKED_MAX: Final = 3
"""Servers that are asked one after the other."""


class _Outside:
    """What is the same for whoever is not in the WAN pool: `why` not, is told to who would join."""

    pool = None

    def __init__(self, datacenter: str, lan: LanPool, why: str) -> None:
        self._datacenter, self._lan, self._why = datacenter, lan, why

    def members(self) -> Sequence[Member]:
        """Nobody: we are not in the pool."""
        return ()

    def stats(self) -> dict[str, object]:
        """Nothing: we are not in the pool."""
        return {}

    async def join(self, address: str) -> int:
        """Refuse.

        Raises:
            JoinError: Always.
        """
        raise JoinError(self._why)

    def servers(self, datacenter: str) -> list[DcServer]:
        """The servers of our own data center; those of others are not known here."""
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


class WanViaServers(_Outside):
    """A client agent's: what a server of its data center says, or last said."""

    methods: ClassVar[Offers] = {}

    def __init__(self, datacenter: str, lan: LanPool, calls: RpcPool) -> None:
        super().__init__(datacenter, lan, "Must be a server to join WAN cluster")
        self._calls = calls
        self._places = [DcPlace(datacenter, ())]

    def datacenters(self) -> list[str]:
        """Every data center that a server told of when it was asked last; our own first."""
        return [place.name for place in self._places]

    async def places(self) -> list[DcPlace]:
        """Ask a server; what was known before if none answers."""
        self._places = await self._ask(PLACES, unpack_places_untrusted) or self._places
        return self._places

    async def services(self) -> list[GlobalService] | None:
        """Ask a server; None if none answers."""
        return await self._ask(SERVICES, unpack_services_untrusted)

    async def change_keys(self, change: KeyChange) -> KeyReport | None:
        """Have a server do it; as `wan_keys.ChangeKeys`."""
        for server in self.servers(self._datacenter)[:ASKED_MAX]:
            with suppress(RpcRefusedError):
                return await ask_server(self._calls, server.address, change)
        raise WanKeysError("no server answers, which would change the WAN's keys")

    async def _ask(self, method: str, unpack: Callable[[object], list[T]]) -> list[T] | None:
        for server in self.servers(self._datacenter)[:ASKED_MAX]:
            try:
                answer = await self._calls.call(
                    server.address, method, None, timeout_s=ASK_TIMEOUT_S
                )
                return await asyncio.to_thread(unpack, answer)
            except (RpcError, RpcRefusedError, RpcClosedError, RpcTimeoutError, DecodeError):
                continue
        return None


class WanDisabled(_Outside):
    """A server's with `ports.serf_wan` -1: there is its own data center only."""

    def __init__(self, datacenter: str, lan: LanPool, view: CatalogView) -> None:
        super().__init__(datacenter, lan, "WAN gossip is turned off (ports.serf_wan)")
        self._counts = ServiceCounts(view)
        self.methods = offered(self)

    def datacenters(self) -> list[str]:
        """Our own data center alone."""
        return [self._datacenter]

    async def places(self) -> list[DcPlace]:
        """Where our own servers are in the LAN."""
        return places(self.servers(self._datacenter), [self._datacenter])

    async def services(self) -> list[GlobalService]:
        """Those of our own data center."""
        counts = dict(self._counts.all())
        return global_services([(self._datacenter, {})], self._datacenter, counts)

    async def change_keys(self, change: KeyChange) -> KeyReport | None:
        """Do nothing: there is no pool."""
        return None


class DatacenterSource(Protocol):
    """What a server knows of all data centers, in the WAN pool or without it."""

    async def places(self) -> list[DcPlace]: ...

    async def services(self) -> list[GlobalService]: ...

    @property
    def change_keys(self) -> ChangeKeys: ...


def offered(server: DatacenterSource) -> Offers:
    """What agents that are not in the WAN pool call at a server."""

    async def handle_places(_: Body, __: float) -> Body:
        return await server.places()

    async def handle_services(_: Body, __: float) -> Body:
        return await server.services()

    async def handle_keys(body: Body, _: float) -> Body:
        return await serve(server.change_keys, body)

    async def seen_services(caller: Caller, _: Body, __: float) -> Body:
        rights = await caller.rights()
        found = await server.services()
        return [one for one in found if rights.allows(Resource.SERVICE, AccessLevel.READ, one[0])]

    return {
        PLACES: RpcMethod(handle_places, AllowedCallers.ALL),
        SERVICES: RpcMethod(handle_services, SelfAuthorizing(seen_services)),
        KEYS: RpcMethod(handle_keys, missing_to_change_keys),
    }
