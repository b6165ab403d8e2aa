"""Keeps a second cluster with a datacenter's name from taking that datacenter's requests.

A cluster that has never been federated refuses a WAN pool in which its name is in use. The pool
itself refuses no cluster, because it cannot tell a new one from a replaced one that has come back,
and a conflict must not keep other datacenters apart. A server can also join before it has a cluster
ID. So every server saves which cluster has each name (`name_claims.py`), and uses only that one.

A refusing server has not sent its member list, so it sends the pool's servers a notice to log.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Final

import msgspec

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.lan.pool import GossipPool
from svcmesh.cluster.lan.tags import STORE_TAG, StoreTag, is_consul_server, is_wan_member, wan_name
from svcmesh.cluster.wan.name_claims import (
    Lineage,
    NameClaims,
    live_clusters,
    servers_of,
    without_rivals,
)
from svcmesh.cluster.wan.topology import DcServer, by_datacenter, wan_servers, with_several_clusters
from svcmesh.config import AgentConfig
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.events import is_set_within

logger = logging.getLogger("agent.wan")

FILE: Final = "serf/wan-names.json"
RECONNECT_S: Final = 15.0
"""How long a restarted server waits for a name's cluster before it accepts another."""
RETRY_S: Final = 5.0
REPEAT_LOG_S: Final = 300.0
REFUSAL_NOTICE: Final = b"\x83"
"""The first byte of the notice, which the datacenter name follows."""
NOTICES_MAX: Final = 64
"""The number of servers that are notified of one refusal."""
RENAME: Final = (
    "Give the new cluster its own name: set datacenter on its agents, reissue any TLS server "
    "certificates for that name, and restart the agents. If it replaces the other one, stop the "
    "old servers instead"
)


class _SavedClaims(msgspec.Struct, frozen=True):
    by_name: dict[str, list[Lineage]] = {}
    reaped: list[Lineage] = []


class NameGuard:
    """Selects the servers that speak for each datacenter, and reports names that are used twice."""

    def __init__(
        self, config: AgentConfig, disk: GroupCommitter, lan: LanPool, wan: GossipPool
    ) -> None:
        self._datacenter, self._is_dev = config.datacenter, config.dev
        self._disk, self._lan, self._wan = disk, lan, wan
        decode = partial(msgspec.json.decode, type=_SavedClaims)
        self._saved: _SavedClaims = disk.data_dir.load(FILE, decode) or _SavedClaims()
        self._claims = NameClaims(self._saved.by_name, self._saved.reaped)
        self._has_reconnected = False
        self._listed: dict[str, list[DcServer]] = {}
        """The servers in the WAN pool at the last update, by datacenter."""
        self.excluded: set[str] = set()
        """The WAN names of the servers outside the cluster that has their datacenter's name."""
        self._changed = asyncio.Event()
        self._log_limit = RepeatSuppressor(REPEAT_LOG_S)
        self._notice_limit = RepeatSuppressor(REPEAT_LOG_S)

    def update(self, servers: Sequence[DcServer], left: Member | None = None) -> None:
        """Handle a change of the WAN pool's servers. `left` is a member that has just left."""
        self._listed = by_datacenter(servers)
        if left is not None:
            name = left.tags.get("dc", "")
            self._claims.release(name, _lineage_of(left), self._listed.get(name, ()))
        accepted = {_wan_name(one) for name in self._listed for one in self._resolve(name)}
        self.excluded = set(map(_wan_name, servers)) - accepted
        self._save()
        self._changed.set()

    def _resolve(self, name: str) -> list[DcServer]:
        servers = self._listed[name]
        if self._is_dev:
            # Every development agent founds a cluster of its own.
            return servers
        if name == self._datacenter:
            own = _lineage_of(self._wan.gossip.local)
            related = _without_new_servers(without_rivals(own, servers)) if own else servers
            return [*related, *filter(self._is_in_lan, servers)]
        related = self._claims.resolve(name, servers, is_complete=self._has_reconnected)
        return _without_new_servers(related)

    def _is_in_lan(self, server: DcServer) -> bool:
        return any(member.tags.get("id") == server.node_id for member in self._lan.servers)

    def _save(self) -> None:
        by_name = {name: claims for name, claims in self._claims.by_name.items() if claims}
        claims = _SavedClaims(by_name, self._claims.reaped)
        if claims != self._saved:
            self._saved = claims
            self._disk.save({FILE: msgspec.json.encode(claims)})

    async def wait_for_reconnects(self, refresh: Callable[[], None]) -> None:
        """After `RECONNECT_S`, stop expecting the saved clusters, and call `refresh`."""
        await asyncio.sleep(RECONNECT_S)
        self._has_reconnected = True
        refresh()

    async def run(self) -> None:
        """Log name conflicts, and rank the clusters in them, until canceled."""
        while True:
            self._changed.clear()
            conflicts = self.conflicts()
            for name, text in conflicts.items():
                if self._log_limit.is_due(name, now=asyncio.get_running_loop().time()):
                    logger.warning("datacenter %s: %s", name, text)
                if name != self._datacenter:
                    await self._rank_rivals(name)
            await (is_set_within(self._changed, RETRY_S) if conflicts else self._changed.wait())

    async def _rank_rivals(self, name: str) -> None:
        """Rank the other clusters behind the one that has `name`, if that one still responds.

        Gossip takes a while to declare servers failed, so their replacement can seem to be a rival.
        """
        rivals = self._claims.unranked(name, self._listed.get(name, ()))
        for server in self._holders(name) if rivals else ():
            if await self._wan.answers_pings(_wan_name(server)):
                self._claims.rank_last(name, rivals)
                self._save()
                return

    def _holders(self, name: str) -> list[DcServer]:
        """Return the live servers of the cluster that has `name`."""
        return [
            one
            for one in self._listed.get(name, ())
            if one.is_alive and one.store.lineage and _wan_name(one) not in self.excluded
        ]

    def conflicts(self) -> dict[str, str]:
        """Describe each datacenter name that several running clusters use."""
        return {
            name: self._describe(name, servers)
            for name, servers in with_several_clusters(chain(*self._listed.values())).items()
            # Two clusters in this server's own LAN pool are reported as a store problem.
            if not all(map(self._is_in_lan, servers))
        }

    def _describe(self, name: str, servers: Sequence[DcServer]) -> str:
        hosts = {one.store.group: one.address[0] for one in servers}
        used = {one.store.group for one in self._holders(name)}
        if not used:
            effect = "this server cannot tell which is meant, so its requests for that name fail"
        elif name == self._datacenter or len(used) > 1:
            effect = "requests go to only one of them"
        else:
            effect = f"this server uses the one at {hosts[used.pop()]}"
        return (
            f"{len(hosts)} clusters in the WAN pool have this name, with servers at "
            f"{' and '.join(sorted(hosts.values()))}, and {effect}. {RENAME}"
        )

    def refusal(self, members: Sequence[Member]) -> str | None:
        """Return why a cluster that was never federated must not join these members, or None.

        A refusal is logged, and the members are notified of it.
        """
        if self._is_dev or not self._wan.is_started:
            return None
        gossip, name = self._wan.gossip, self._datacenter
        offered = wan_servers(
            filter(is_wan_member, members), lambda _: None, here=gossip.coordinate()
        )
        namesakes, own = by_datacenter(offered).get(name, []), _lineage_of(gossip.local)
        if servers_of(own, namesakes):
            return None  # Another server of this cluster is in that pool already.
        # An entry at a known address is a member already, or an earlier run of that server.
        known = {one.address for one in self._listed.get(name, ()) if one.is_alive}
        for server in namesakes:
            is_rival = server.is_alive and are_unrelated(own, server.store.lineage)
            if is_rival and server.address not in known and not self._is_in_lan(server):
                reason = _same_name(name, server.address[0], gossip.local.address.host)
                if self._log_limit.is_due(now=asyncio.get_running_loop().time()):
                    logger.warning("refused to join a WAN pool: %s. %s", reason, RENAME)
                self._notify(members)
                return reason
        return None

    def _notify(self, members: Sequence[Member]) -> None:
        """Send a refusal notice to live svcmesh servers, starting with those that have the name."""
        live = [one for one in members if one.status is MemberStatus.ALIVE]
        servers = [one for one in live if not is_consul_server(one.tags)]
        servers.sort(key=lambda one: one.tags.get("dc") != self._datacenter)
        for server in servers[:NOTICES_MAX]:
            self._wan.send_payload(server.address, REFUSAL_NOTICE + self._datacenter.encode())

    def log_notice_untrusted(self, notice: bytes, source: Address) -> None:
        """Log that the server at `source` has refused this pool, unless its name is not in use."""
        name = notice.removeprefix(REFUSAL_NOTICE).decode(errors="replace")
        holders = self._holders(name)
        if holders and self._notice_limit.is_due(name, now=asyncio.get_running_loop().time()):
            reason = _same_name(name, holders[0].address[0], source.host)
            logger.warning("another cluster could not join the WAN pool: %s. %s", reason, RENAME)


def _same_name(name: str, host: str, other_host: str) -> str:
    return f"the clusters at {host} and {other_host} both have the datacenter name {name}"


def _without_new_servers(servers: list[DcServer]) -> list[DcServer]:
    """Remove the live servers that have no Raft state, if a cluster is running among `servers`.

    They may be about to found another cluster, whose services are not the running cluster's.
    """
    if not live_clusters(servers):
        return servers
    return [one for one in servers if one.store.group or not one.is_alive]


def _lineage_of(member: Member) -> Lineage:
    return StoreTag.unpack(member.tags.get(STORE_TAG, "")).lineage


def _wan_name(server: DcServer) -> str:
    return wan_name(server.name, server.datacenter)
