"""Derives datacenters, their servers and their distances from the WAN member table.

`pool/wan.py` runs the pool itself.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Annotated, Final, NamedTuple, Protocol

from msgspec import Meta, Struct
from msgspec.structs import replace

from gossip.serf import distance_s, is_believable
from gossip.serf.events import Member, MemberStatus
from gossip.types import MemberName
from gossip.wire.messages import Coordinate
from svcmesh.cluster.common.tags import (
    NO_STORE_TAG,
    STORE_TAG,
    StoreTag,
    is_consul_server,
    is_server,
    is_too_old,
    port_of,
    server_port,
)
from svcmesh.errors import DecodeError
from svcmesh.net.rpc import AllowedCallers, Rpc

DATACENTERS_MAX: Final = 4096
SERVERS_MAX: Final = 4096
"""Per datacenter. A response with more is rejected."""


class DcServer(Struct, frozen=True):
    """A server in any datacenter, as reported by the WAN or LAN pool."""

    datacenter: str
    name: str
    """The node name, without the datacenter suffix."""
    node_id: str
    address: tuple[str, int]
    """The server's RPC address."""
    is_alive: bool
    is_svcmesh: bool
    """False for a Consul server, which does not support svcmesh RPCs."""
    distance_s: float
    """The estimated round-trip time from this agent; infinite if it is not measured."""
    coordinate: Coordinate | None
    store: StoreTag = NO_STORE_TAG
    """Identifies the server's Raft cluster."""
    is_too_old: bool = False
    """True if the server runs a svcmesh release that does not work with this one."""


class Topology(Protocol):
    """An agent's locally available view of the datacenters and their servers."""

    @property
    def knows_datacenters(self) -> bool:
        """Whether a datacenter that is not listed can be assumed not to exist."""

    def datacenters(self) -> Sequence[str]:
        """Return all known datacenters, the local one first and then by distance."""

    def servers(self, datacenter: str) -> Sequence[DcServer]:
        """Return a datacenter's svcmesh servers, live ones first and then by distance."""


class DcPlace(NamedTuple):
    """A datacenter and the network coordinates of its servers, by node name."""

    name: str
    servers: Annotated[tuple[tuple[str, Coordinate], ...], Meta(max_length=SERVERS_MAX)]


class ListPlaces(Rpc[Annotated[list[DcPlace], Meta(max_length=DATACENTERS_MAX)]], frozen=True):
    """Asks a local server for all datacenters' server coordinates, which no ACL rule protects."""

    METHOD = "wan.places"
    CALLERS = AllowedCallers.ALL
    IS_BARE = True

    @classmethod
    def response_untrusted(cls, body: object) -> list[DcPlace]:
        found = super().response_untrusted(body)
        if not all(is_believable(where) for place in found for _, where in place.servers):
            raise DecodeError(cls.METHOD, "a network coordinate is out of range")
        return found


def dc_server(
    member: Member, datacenter: str, where: Coordinate | None, *, here: Coordinate
) -> DcServer | None:
    """Convert a gossip member to a `DcServer`. Return None if it is not a server of `datacenter`.

    `where` is the member's network coordinate, and `here` is this agent's.
    """
    tags = member.tags
    port = port_of(tags, "port")
    if port is None or not is_server(tags) or tags.get("dc") != datacenter:
        return None
    return DcServer(
        datacenter=datacenter,
        name=member.name.removesuffix(f".{datacenter}"),
        node_id=tags.get("id", ""),
        address=(member.address.host, port),
        is_alive=member.status in (MemberStatus.ALIVE, MemberStatus.LEAVING),
        is_svcmesh="svcmesh" in tags,
        distance_s=inf if where is None else distance_s(here, where),
        coordinate=where,
        store=StoreTag.unpack(tags.get(STORE_TAG, "")),
        is_too_old=is_too_old(tags.get("svcmesh", "")),
    )


def servers_in_wan(lan_servers: Iterable[Member]) -> list[tuple[str, int]]:
    """Return the RPC addresses of the local svcmesh servers with a WAN port, even failed ones.

    While there are any, no other server is asked about remote datacenters, because it would report
    that they do not exist.
    """
    return [
        (one.address.host, server_port(one.tags))
        for one in lan_servers
        if "wan_join_port" in one.tags
        and one.status is not MemberStatus.LEFT
        and not is_consul_server(one.tags)
    ]


def wan_servers(
    members: Iterable[Member],
    coordinate: Callable[[MemberName], Coordinate | None],
    *,
    here: Coordinate,
) -> list[DcServer]:
    """Return every server in the WAN pool that has not left.

    A server that restarted with a new node or datacenter name is listed only under the new name,
    even if the old one has not failed yet.
    """
    found: list[tuple[tuple[bool, int], DcServer]] = []
    for member in members:
        if member.status in (MemberStatus.LEFT, MemberStatus.NONE):
            continue
        where = coordinate(member.name)
        server = dc_server(member, member.tags.get("dc", ""), where, here=here)
        if server is not None:
            # Unlike Consul, svcmesh restarts with an incarnation above all its earlier ones.
            age = int(member.incarnation) if server.is_svcmesh else 0
            found.append(((server.is_alive, age), server))
    latest: dict[str, tuple[bool, int]] = {}
    for rank, server in found:
        latest[server.node_id] = max(rank, latest.get(server.node_id, rank))
    return [
        server
        for standing, server in found
        if not server.node_id or standing == latest[server.node_id]
    ]


def with_measured_distances(
    servers: Iterable[DcServer], own: str, round_trip_s: Callable[[tuple[str, int], str], float]
) -> list[DcServer]:
    """Set the distance of each server outside the datacenter `own` to its measured round trip.

    `round_trip_s(address, datacenter)` returns 0 if the server has never responded. The estimate
    from network coordinates then remains, which takes minutes to become accurate.
    """

    def measured(server: DcServer) -> DcServer:
        measured_s = round_trip_s(server.address, server.datacenter)
        return replace(server, distance_s=measured_s) if measured_s else server

    return [server if server.datacenter == own else measured(server) for server in servers]


def nearest_first(servers: Iterable[DcServer]) -> list[DcServer]:
    """Sort servers with the live ones first, then by distance."""
    return sorted(servers, key=lambda one: (not one.is_alive, one.distance_s, one.name))


def by_datacenter(servers: Iterable[DcServer]) -> dict[str, list[DcServer]]:
    grouped: dict[str, list[DcServer]] = {}
    for server in servers:
        grouped.setdefault(server.datacenter, []).append(server)
    return grouped


def median_distance_s(servers: Iterable[DcServer]) -> float:
    """Return the median of the servers' known distances, or infinity if none is known."""
    known = sorted(one.distance_s for one in servers if one.distance_s < inf)
    return known[len(known) // 2] if known else inf


def datacenter_distances(
    servers: Iterable[DcServer], own: str, pinged_s: Mapping[str, float]
) -> dict[str, float]:
    """Return the known distances to the datacenters other than `own`.

    A datacenter that is not in `pinged_s` gets the median distance of its servers.
    """
    found = {
        name: pinged_s[name] if name in pinged_s else median_distance_s(its)
        for name, its in by_datacenter(servers).items()
    }
    return {name: its_s for name, its_s in found.items() if name != own and its_s < inf}


def datacenters_by_distance(
    servers: Sequence[DcServer], own: str, pinged_s: Mapping[str, float]
) -> list[str]:
    """Return datacenter names: `own`, others by distance, then those with no live server."""
    distances = datacenter_distances(servers, own, pinged_s)
    by_name = {own: [], **by_datacenter(servers)}

    def key(name: str) -> tuple[bool, bool, float, str]:
        is_lost = not any(one.is_alive for one in by_name[name])
        return name != own, is_lost, distances.get(name, inf), name

    return sorted(by_name, key=key)


def with_several_clusters(servers: Iterable[DcServer]) -> dict[str, list[DcServer]]:
    """Return the live servers of each datacenter name that more than one Raft cluster uses."""
    by_name = by_datacenter(one for one in servers if one.is_alive and one.store.lineage)
    return {
        name: found
        for name, found in by_name.items()
        if len({one.store.group for one in found}) > 1
    }


def places(servers: Sequence[DcServer], names: Iterable[str]) -> list[DcPlace]:
    """Return the server coordinates of each datacenter in `names`."""
    return [
        DcPlace(
            name,
            tuple(
                (one.name, one.coordinate)
                for one in sorted(servers, key=lambda one: one.name)
                if one.datacenter == name and one.coordinate is not None
            ),
        )
        for name in names
    ]


async def all_places(
    places: Callable[[], Awaitable[Sequence[DcPlace]]], of_consul: Iterable[str]
) -> list[DcPlace]:
    """Return the result of `places`, followed by the datacenters in `of_consul` that it lacks.

    `of_consul` names the datacenters that still run Consul. They have no coordinates.
    """
    known = [*await places()]
    names = {one.name for one in known}
    return [*known, *(DcPlace(name, ()) for name in of_consul if name not in names)]
