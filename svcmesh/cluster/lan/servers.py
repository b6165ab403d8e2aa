"""The servers of our data center, as gossip knows them: who is alive, and where its calls go."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum
from typing import Final

from msgspec import Struct

from gossip.serf.events import Member, MemberStatus
from svcmesh.cluster.lan.cluster_selection import SelectedCluster
from svcmesh.cluster.lan.tags import (
    NO_STORE_TAG,
    STORE_TAG,
    StoreTag,
    is_consul_server,
    is_server,
    number_of,
    server_port,
)
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.loop.coalesced import Coalesced
from svcmesh.net.rpc import Address, RpcPool

LOOK_S: Final = 0.25
"""Until it is looked which servers have failed: a pool that comes together changes many times."""


class ServerLiveness(Enum):
    """What gossip says of a server."""

    ALIVE = "alive"
    FAILED = "failed"
    LEFT = "left"
    """Left on purpose, or forgotten."""


PRESENCE: Final = {
    MemberStatus.ALIVE: ServerLiveness.ALIVE,
    MemberStatus.LEAVING: ServerLiveness.ALIVE,
    MemberStatus.FAILED: ServerLiveness.FAILED,
    MemberStatus.LEFT: ServerLiveness.LEFT,
}


class KnownServer(Struct, frozen=True):
    """A server agent in the member table."""

    id: str
    """Its node id."""
    name: str
    address: Address
    """Where its calls go."""
    expects: int
    """Its `bootstrap_expect`, 1 for `bootstrap`; 0: it waits to be taken in."""
    presence: ServerLiveness
    version: str = ""
    """Of the program that it runs."""
    store: StoreTag = NO_STORE_TAG
    """Of which group of servers it is, and what its release can read."""


class Servers:
    """What the member table says of them; ourselves included, if we are one."""

    def __init__(
        self,
        members: Callable[[], Sequence[Member]],
        everybody: Callable[[], Iterable[Member]] = tuple,
        *,
        is_server: bool = False,
    ) -> None:
        """Prepare.

        Args:
            members: Those that are servers; another sequence if any of them has changed.
            everybody: All members.
            is_server: We are one, and need no choice of a group: we know ours.
        """
        self._members, self._everybody = members, everybody
        self._followed = None if is_server else SelectedCluster()
        self._seen: Sequence[Member] = ()
        self._known: Sequence[KnownServer] = ()
        """What `_seen` says."""

    def known(self) -> Sequence[KnownServer]:
        """All of them; those that are alive come last.

        One whose disk has moved to another host is there twice, by one id: the last one counts.
        """
        members = self._members()
        if members is not self._seen:
            found = filter(None, map(known_server, members))
            self._known = sorted(found, key=lambda one: one.presence is ServerLiveness.ALIVE)
            self._seen = members
        return self._known

    def alive(self) -> list[KnownServer]:
        """Servers that may answer calls; if we are none of them, of one group."""
        known = self.known()
        alive = [one for one in known if one.presence is ServerLiveness.ALIVE]
        if self._followed is None:
            return alive
        tags = {one.id: one.store for one in known if one.presence is not ServerLiveness.LEFT}
        asked = self._followed.choose(tags, [one.id for one in alive])
        return [one for one in alive if one.id in asked]

    def hears_most(self) -> bool:
        """Whether of the other agents that are no servers more are alive than have failed.

        If so it is not we who are cut off, most likely, when servers are silent.
        """
        found = [PRESENCE.get(one.status) for one in self._everybody() if not is_server(one.tags)]
        ourselves = 0 if self._followed is None else 1
        return found.count(ServerLiveness.ALIVE) - ourselves > found.count(ServerLiveness.FAILED)

    def addresses(self) -> list[Address]:
        """Where those that are alive take calls."""
        return [known.address for known in self.alive()]

    def address_of(self, node_id: str) -> Address | None:
        """Where a server's calls go; None when it is not known."""
        return next((one.address for one in self._named(node_id)), None)

    def name_of(self, node_id: str) -> str:
        """Its node's name; its id when it is not known."""
        return next((one.name for one in self._named(node_id)), node_id)

    def _named(self, node_id: str) -> Iterator[KnownServer]:
        """Those with this id, the one that counts first."""
        return (one for one in reversed(self.known()) if one.id == node_id)


class FailedServers:
    """Ends the connections to servers that failed: no answer will come."""

    def __init__(self, servers: Servers, calls: RpcPool) -> None:
        self._servers, self._calls = servers, calls
        self._alive: dict[str, Address] = {}
        """As they were when we looked last."""
        self._looking = Coalesced(self._look, delay_s=LOOK_S)

    def note_members(self) -> None:
        """Members have changed: look soon who is gone."""
        self._looking.soon()

    async def close(self) -> None:
        """Stop looking who is gone."""
        self._looking.close()

    def _look(self) -> None:
        # Not `Servers.alive`: who belongs to another group than we ask now still answers.
        alive = (one for one in self._servers.known() if one.presence is ServerLiveness.ALIVE)
        before, self._alive = self._alive, {one.id: one.address for one in alive}
        for node_id in before.keys() - self._alive.keys():
            self._calls.drop(before[node_id])


def server_address(member: Member) -> str:
    """Where a server takes agent-to-agent RPC, as `host:port`."""
    return join_host_port(member.address.host, server_port(member.tags))


def known_server(member: Member) -> KnownServer | None:
    """What a member says of itself as a server; None: it is none of svcmesh's."""
    tags = member.tags
    presence = PRESENCE.get(member.status)
    if presence is None or not is_server(tags) or is_consul_server(tags) or "id" not in tags:
        return None
    store = StoreTag.unpack(tags.get(STORE_TAG, ""))
    return KnownServer(
        id=tags["id"],
        name=member.name,
        address=(member.address.host, server_port(tags)),
        expects=1 if "bootstrap" in tags else number_of(tags, "expect") or 0,
        presence=presence,
        version=tags.get("svcmesh", ""),
        store=store,
    )


def levels_read(servers: Iterable[KnownServer]) -> dict[str, int]:
    """The level that each server's release can read, by name; who has left does not count."""
    return {one.name: one.store.reads for one in servers if one.presence is not ServerLiveness.LEFT}
