"""What the WAN pool's member table says of data centers: which there are, how far, whose servers.

Computed from members and network coordinates; the pool itself is `wan.py`'s.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from math import inf
from typing import Annotated, Final, NamedTuple, Protocol

from msgspec import Meta, Struct

from gossip.serf import distance_s, is_believable
from gossip.serf.events import Member, MemberStatus
from gossip.types import MemberName
from gossip.wire.messages import Coordinate
from svcmesh.cluster.lan.tags import NO_STORE_TAG, STORE_TAG, StoreTag, is_server, port_of
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted

DATACENTERS_MAX: Final = 4096
SERVERS_MAX: Final = 4096
"""Of one data center; more than that is no answer."""


class DcServer(Struct, frozen=True):
    """A server of some data center, as the WAN pool, or in its own the LAN pool, has it."""

    datacenter: str
    name: str
    """Of the node, without the data center."""
    node_id: str
    address: tuple[str, int]
    """Where it takes calls of other agents."""
    is_alive: bool
    is_svcmesh: bool
    """False for a real Consul, which understands none of our calls."""
    distance_s: float
    """Estimated round trip from here; infinite when nobody has measured it."""
    coordinate: Coordinate | None
    store: StoreTag = NO_STORE_TAG
    """Of which group of servers it is."""


class Topology(Protocol):
    """Which data centers there are, as far as an agent knows without asking."""

    def datacenters(self) -> Sequence[str]:
        """All that are known, our own first, then by distance."""

    def servers(self, datacenter: str) -> Sequence[DcServer]:
        """The servers of one that take our calls: those alive first, nearest first."""


class DcPlace(NamedTuple):
    """A data center and where its servers are, by node name."""

    name: str
    servers: Annotated[tuple[tuple[str, Coordinate], ...], Meta(max_length=SERVERS_MAX)]


_Places = Annotated[list[DcPlace], Meta(max_length=DATACENTERS_MAX)]


def dc_server(
    member: Member, datacenter: str, where: Coordinate | None, *, here: Coordinate
) -> DcServer | None:
    """What a member of either pool is as a server of `datacenter`; None: none, or ill-formed."""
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
    )


def wan_servers(
    members: Iterable[Member],
    coordinate: Callable[[MemberName], Coordinate | None],
    *,
    here: Coordinate,
) -> list[DcServer]:
    """Every server of the WAN pool that has not left.

    One that has started again under another name, or whose data center has another, is known by
    that only, also while the old name has not failed yet.
    """
    found: list[tuple[tuple[bool, int], DcServer]] = []
    for member in members:
        if member.status in (MemberStatus.LEFT, MemberStatus.NONE):
            continue
        where = coordinate(member.name)
        server = dc_server(member, member.tags.get("dc", ""), where, here=here)
        if server is not None:
            # Ours start above every incarnation they ever had, Consul's do not.
            age = int(member.incarnation) if server.is_svcmesh else 0
            found.append(((server.is_alive, age), server))
    latest: dict[str, tuple[bool, int]] = {}
    for standing, server in found:
        latest[server.node_id] = max(standing, latest.get(server.node_id, standing))
    return [
        server
        for standing, server in found
        if not server.node_id or standing == latest[server.node_id]
    ]


def nearest_first(servers: Iterable[DcServer]) -> list[DcServer]:
    """Those alive first, then by distance."""
    return sorted(servers, key=lambda one: (not one.is_alive, one.distance_s, one.name))


def datacenters_by_distance(servers: Iterable[DcServer], own: str) -> list[str]:
    """Every data center's name: our own, the others by median distance, lost ones at the end."""
    by_name: dict[str, list[DcServer]] = {own: []}
    for server in servers:
        by_name.setdefault(server.datacenter, []).append(server)

    def key(name: str) -> tuple[bool, bool, float, str]:
        known = [one.distance_s for one in by_name[name] if one.distance_s < inf]
        is_lost = not any(one.is_alive for one in by_name[name])
        median_s = sorted(known)[len(known) // 2] if known else inf
        return name != own, is_lost, median_s, name

    return sorted(by_name, key=key)


def places(servers: Sequence[DcServer], names: Iterable[str]) -> list[DcPlace]:
    """Where the servers of each of these data centers are."""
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


def unpack_places_untrusted(value: object) -> list[DcPlace]:
    """What another agent said.

    Raises:
        DecodeError: It is no such list, or nobody could be at such a place.
    """
    found: list[DcPlace] = read_untrusted(value, _Places, "datacenters")
    if not all(is_believable(where) for place in found for _, where in place.servers):
        raise DecodeError("datacenters", "a coordinate out of range")
    return found


async def all_places(
    places: Callable[[], Awaitable[Sequence[DcPlace]]], of_consul: Iterable[str]
) -> list[DcPlace]:
    """Every data center, by distance; at the end those that are Consul's, which nobody measures."""
    known = [*await places()]
    names = {one.name for one in known}
    return [*known, *(DcPlace(name, ()) for name in of_consul if name not in names)]
