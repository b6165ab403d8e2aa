"""Datacenter health: how many servers are alive, and whether they accept RPCs and have a leader.

A server reads the WAN member table and pings the live servers. A firewall may block only some
paths, so it combines that view with those of the other local servers. A client agent asks a server.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from gossip.types import MemberName
from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.cluster.wan.errors import wrong_datacenter_error
from svcmesh.cluster.wan.pings.keepalive import GRACE_ROUND_TRIPS, ROUND_TRIP_S_MAX, UNMEASURED_S
from svcmesh.cluster.wan.topology import DATACENTERS_MAX, DcServer, Topology
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import (
    Address,
    AllowedCallers,
    ErrorCode,
    Rpc,
    RpcClosedError,
    RpcError,
    RpcMethods,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
    ask_any,
)

ASK_TIMEOUT_S: Final = 15.0
"""Long, because the server may have to connect to distant ones. A hung server is not awaited."""
SILENT_S_MAX: Final = 2.0
"""A client agent gives up on a server that has not responded to pings for this long."""
TRY_TIMEOUT_S: Final = 1.0
"""The timeout of a ping, in addition to connecting and round trips."""
TRIED_MAX: Final = 2
"""The number of servers pinged per datacenter, unless they fail or have no leader."""


class DcHealth(Struct, frozen=True, array_like=True):
    """The health of one datacenter, as seen by the local servers."""

    name: str
    servers: int
    alive: int
    rtt_ms: float | None = None
    """The round-trip time to the nearest live server; None if it is not measured."""
    failed_utc: float | None = None
    """When the last live server was declared failed; None if one is alive or that is unknown."""
    why: str = ""
    """Why the servers do not accept RPCs; empty if one does or gossip lists all as failed."""
    too_old: tuple[str, ...] = ()
    """The node names of the live servers whose release does not work with this one."""
    is_leaderless: bool = False
    """Whether all servers that respond say that they have no leader. Never set for the local
    datacenter."""
    without_path: tuple[str, ...] = ()
    """The node names of the local servers that cannot reach it, if another one can."""
    failed: tuple[str, ...] = ()
    """The node names of the servers, if gossip lists all of them as failed."""

    @property
    def is_lost(self) -> bool:
        """Whether the datacenter is unreachable."""
        return not self.alive or bool(self.why)


_HealthList = Annotated[list[DcHealth], Meta(max_length=DATACENTERS_MAX)]


class GetDcHealth(Rpc[_HealthList], frozen=True):
    """Asks a local server for the health of all datacenters, which no ACL rule protects."""

    METHOD = "wan.standing"
    CALLERS = AllowedCallers.ALL
    IS_BARE = True


class GetOwnDcHealth(Rpc[_HealthList], frozen=True):
    """Like `GetDcHealth`, but returns only what that server finds itself."""

    METHOD = "wan.own-health"
    CALLERS = AllowedCallers.ALL


class HasLeader(Rpc[bool], frozen=True):
    """Asks a server whether it knows a Raft leader, which no ACL rule protects."""

    METHOD = "dc.has_leader"
    CALLERS = AllowedCallers.ALL

    datacenter: str = ""
    """If set, a server of any other datacenter responds with `UNREACHABLE`."""


class _PingResult(Struct, frozen=True):
    error: str = ""
    """Why the server is unreachable; empty if it responded."""
    has_leader: bool | None = None
    """None if the server did not say, for example because it is overloaded."""


def _is_leaderless(results: Sequence[_PingResult]) -> bool:
    return {one.has_leader for one in results if not one.error} == {False}


def _combine(own: DcHealth, views: Mapping[str, Sequence[DcHealth]]) -> DcHealth:
    """Return the first view in which a datacenter is reachable. `views` is by local server name."""
    found = {server: one for server, view in views.items() for one in view if one.name == own.name}
    reached = next((one for one in found.values() if not one.is_lost), None)
    if reached is None:
        return own
    return replace(
        reached, without_path=tuple(name for name in sorted(found) if found[name].is_lost)
    )


class DcHealthTable:
    """Reports the health of all known datacenters."""

    def __init__(
        self,
        wan: Topology,
        calls: RpcPool,
        *,
        datacenter: str,
        asked: Callable[[], Sequence[Address]] | None,
        node_name: str,
        servers: Callable[[], Sequence[KnownServer]],
        has_leader: Callable[[], bool],
        unlisted_servers: Callable[[str], Sequence[str]],
    ) -> None:
        """`datacenter` is the local datacenter, and `servers` returns its live servers.

        `asked` returns the local servers' addresses on a client agent, and is None on a server.
        `has_leader` returns whether this server knows a Raft leader. `unlisted_servers` returns
        the lost servers of a datacenter that has no member in the WAN pool.
        """
        self._wan, self._calls, self._datacenter = wan, calls, datacenter
        self._asked, self._has_leader = asked, has_leader
        self._node_name, self._servers = node_name, servers
        self._unlisted_servers = unlisted_servers

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods that a server offers. Empty on a client agent."""
        if self._asked is not None:
            return {}
        return {
            **GetDcHealth.handled_by(self._handle),
            **GetOwnDcHealth.handled_by(lambda _request, _timeout_s: self._own_view()),
            **HasLeader.handled_by(self._handle_has_leader),
        }

    async def all(self) -> list[DcHealth]:
        """Return each datacenter's health, the local one first and then by distance.

        The list is empty if no server can provide it.
        """
        if self._asked is None:
            return await self._combined_view()
        try:
            return await ask_any(self._calls, self._asked(), self._ask)
        except SvcmeshError:
            return []

    async def _ask(self, server: Address) -> list[DcHealth]:
        call = self._calls.call(server, GetDcHealth(), timeout_s=ASK_TIMEOUT_S)
        return await self._calls.watchdog.wait_if_responsive(server, call, grace_s=SILENT_S_MAX)

    async def _combined_view(self) -> list[DcHealth]:
        servers = self._servers() if len(self._wan.datacenters()) > 1 else ()
        peers = {one.name: one.address for one in servers if one.name != self._node_name}
        own, *others = await asyncio.gather(self._own_view(), *map(self._view_of, peers.values()))
        views = {self._node_name: own, **dict(zip(peers, others, strict=True))}
        return [one if one.name == self._datacenter else _combine(one, views) for one in own]

    async def _own_view(self) -> list[DcHealth]:
        return list(await asyncio.gather(*map(self._check, self._wan.datacenters())))

    async def _view_of(self, server: Address) -> list[DcHealth]:
        """Return another local server's view. It is empty if that server hangs or fails."""
        call = self._calls.call(server, GetOwnDcHealth(), timeout_s=ASK_TIMEOUT_S / 2)
        try:
            return await self._calls.watchdog.wait_if_responsive(server, call)
        except SvcmeshError:
            return []

    async def _handle(self, _: GetDcHealth, __: float) -> list[DcHealth]:
        return await self.all()

    async def _handle_has_leader(self, request: HasLeader, _: float) -> bool:
        if request.datacenter not in ("", self._datacenter):
            raise wrong_datacenter_error(request.datacenter, self._datacenter)
        return self._has_leader()

    async def _check(self, name: str) -> DcHealth:
        if lost := self._unlisted_servers(name):
            why = (
                f"no response from {', '.join(lost)}. If the datacenter is gone for good, run "
                "`svcmesh force-leave -wan NAME` on a server for each of these names"
            )
            return DcHealth(name, len(lost), alive=0, why=why)
        servers = self._wan.servers(name)
        alive = [one for one in servers if one.is_alive]
        nearest_s = min((one.distance_s for one in alive), default=inf)
        why, is_leaderless = "", False
        if alive and name != self._datacenter:
            results = await asyncio.gather(*map(self._ping, alive[:TRIED_MAX]))
            if not any(one.has_leader for one in results):
                # The nearest servers may be blocked, or cut off from a majority that has a leader.
                results += await asyncio.gather(*map(self._ping, alive[TRIED_MAX:]))
            why = results[0].error if all(one.error for one in results) else ""
            is_leaderless = _is_leaderless(results)
        return DcHealth(
            name,
            len(servers),
            len(alive),
            None if nearest_s == inf else round(nearest_s * 1000, 1),
            None if alive else self._failed_utc(servers),
            why,
            tuple(one.name for one in alive if one.is_too_old),
            is_leaderless,
            failed=() if alive else tuple(one.name for one in servers),
        )

    async def _ping(self, server: DcServer) -> _PingResult:
        """Check that a server responds, by asking whether it has a leader."""
        to, datacenter = server.address, server.datacenter
        expected_s = (
            min(server.distance_s, ROUND_TRIP_S_MAX) if server.distance_s < inf else UNMEASURED_S
        )
        try:
            await self._calls.connect(to, datacenter=datacenter, round_trip_s=expected_s)
            grace_s = GRACE_ROUND_TRIPS * max(expected_s, self._calls.round_trip_s(to, datacenter))
            has_leader = await self._calls.call(
                to,
                HasLeader(datacenter),
                timeout_s=TRY_TIMEOUT_S,
                datacenter=datacenter,
                grace_s=grace_s,
            )
        except (RpcRefusedError, RpcClosedError, RpcTimeoutError) as error:
            return _PingResult(str(error))
        except (RpcError, DecodeError) as error:
            if isinstance(error, RpcError) and error.code == ErrorCode.UNREACHABLE:
                return _PingResult(f"{join_host_port(*to)}: {error.text}")
            return _PingResult()  # Any other response shows that the server is reachable.
        return _PingResult(has_leader=has_leader)

    def _failed_utc(self, servers: Sequence[DcServer]) -> float | None:
        # Imported lazily: only servers need it.
        from svcmesh.cluster.wan.pool.wan import WanPool

        if not servers or not isinstance(self._wan, WanPool):
            return None
        gossip = self._wan.pool.gossip
        names = [MemberName(f"{one.name}.{one.datacenter}") for one in servers]
        steps = [step for name in names for step in gossip.accusations(name)]
        return max((at_utc for at_utc, _ in steps), default=None)
