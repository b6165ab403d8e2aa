"""Keeps a second cluster with a datacenter's name from taking that datacenter's requests.

A new cluster refuses a WAN pool in which its name is in use (`name_refusal.py`). The pool itself
refuses no cluster, because it cannot tell a new one from a replaced one that has come back, and a
conflict must not keep other datacenters apart. A server can also join before it has a cluster ID.
So every server saves which cluster has each name (`name_claims.py`), and uses only that one.

A second cluster is therefore admitted if it joins before its first election, or during an outage
of the first. Servers tell new servers of their own datacenter which cluster has the name
(`pool/learning.py`). A datacenter that joins later does not know which was first: its requests for
that name fail if it finds both running, and if it finds only one, it keeps using that one.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Final

import msgspec

from gossip.serf.events import Member
from gossip.types import MemberName, Peer
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.tags import STORE_TAG, StoreTag, wan_name
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.names.name_advice import describe_shared_name, describe_withheld_name
from svcmesh.cluster.wan.names.name_claims import (
    Lineage,
    NameClaims,
    live_clusters,
    servers_of,
    without_rivals,
)
from svcmesh.cluster.wan.names.rebuilds import FormerClusters
from svcmesh.cluster.wan.names.refusal_notices import Claimant
from svcmesh.cluster.wan.topology import DcServer, by_datacenter, with_several_clusters
from svcmesh.config import AgentConfig
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import BoundedDict, RepeatSuppressor
from svcmesh.lib.loop.events import is_set_within

logger = logging.getLogger("agent.wan")

FILE: Final = "serf/wan-names.json"
RECONNECT_S: Final = 15.0
"""How long a restarted server waits for a name's cluster before it accepts another."""
RETRY_S: Final = 5.0
REPEAT_LOG_S: Final = 300.0
UNCHECKED_MAX: Final = 64


class _SavedClaims(msgspec.Struct, frozen=True):
    by_name: dict[str, list[Lineage]] = {}
    reaped: list[Lineage] = []
    """Only in files of 1.6.0: the clusters of which the pool listed no server any more."""
    yielded: list[Lineage] | None = None
    """See `NameClaims.yielded`. It is None in files of 1.6.0."""
    peers: dict[str, list[Peer]] = {}
    """The servers of each name that has rivals. The pool forgets them when this server leaves."""


class NameGuard:
    """Selects the servers that speak for each datacenter, and reports names that are used twice."""

    def __init__(
        self, config: AgentConfig, disk: GroupCommitter, lan: LanPool, wan: GossipPool
    ) -> None:
        self._datacenter, self._is_dev = config.datacenter, config.dev
        self._disk, self._lan, self._wan = disk, lan, wan
        decode = partial(msgspec.json.decode, type=_SavedClaims)
        self._saved: _SavedClaims = disk.data_dir.load(FILE, decode) or _SavedClaims(yielded=[])
        self._claims = NameClaims(self._saved.by_name, self._saved.yielded or self._saved.reaped)
        self._names_at_start = set(self._saved.by_name)
        self._unrestored: dict[str, list[Peer]] = dict(self._saved.peers)
        """The saved peers of the names for which this run has not met a live server yet."""
        self._unchecked: BoundedDict[Claimant, None] = BoundedDict(UNCHECKED_MAX)
        """The clusters outside the member list that are rivals if their name's holder responds."""
        self._kept_out: set[str] = set()
        """The names for which `admit_member` has rejected a rival during the current outage."""
        self._former = FormerClusters()
        self._has_reconnected = False
        self.listed: dict[str, list[DcServer]] = {}
        """The servers in the WAN pool at the last update, by datacenter."""
        self.excluded: set[str] = set()
        """The WAN names of the servers outside the cluster that has their datacenter's name."""
        self._changed = asyncio.Event()
        self._log_limit = RepeatSuppressor(REPEAT_LOG_S)

    def update(self, servers: Sequence[DcServer], left: Member | None = None) -> None:
        """Handle a change of the WAN pool's servers. `left` is a member that has just left."""
        self.listed = by_datacenter(servers)
        if not servers:
            return  # The pool is not running.
        if self._saved.yielded is None:
            self._yield_failed_clusters()
        self._restore_peers()
        if left is not None and not self._unlisted(name := left.tags.get("dc", "")):
            self._former.note_left(name, lineage_of(left), self.listed.get(name, ()))
            self._claims.release(name, lineage_of(left), self.listed.get(name, ()))
        accepted = {_wan_name(one) for name in self.listed for one in self._resolve(name)}
        self.excluded = set(map(_wan_name, servers)) - accepted
        self._kept_out = {name for name in self._kept_out if not self.holders(name)}
        self._save()
        self._changed.set()

    def _yield_failed_clusters(self) -> None:
        """Skip the claims that 1.6.0 skipped. At the start, the pool lists only failed servers."""
        for name, claims in self._claims.by_name.items():
            servers = self.listed.get(name, ())
            self._claims.yielded.update(one for one in claims[:-1] if servers_of(one, servers))

    def _restore_peers(self) -> None:
        for name in [*self._unrestored]:
            if live_clusters(self.listed.get(name, ())):
                self._wan.gossip.add_known_peers(self._unrestored.pop(name))

    def _unlisted(self, name: str) -> list[str]:
        """Return the lost servers of a name with rivals that the pool no longer lists as failed."""
        if not self._claims.has_rivals(name):
            return []
        saved = (peer.name for peer in self._unrestored.get(name, ()))
        lost = {one for one in (*self._wan.missing_peers(), *saved) if one.endswith(f".{name}")}
        return sorted(one for one in lost if self._wan.gossip.member(MemberName(one)) is None)

    def contested(self) -> dict[str, list[Lineage]]:
        """Return the claims for `learn` on another server."""
        return self._claims.contested()

    def learn(self, contested: Mapping[str, list[Lineage]]) -> None:
        """Adopt the rivals that another local server knows, and its holder of each new name."""
        for name, claims in contested.items():
            if name not in self._names_at_start:
                self._claims.by_name[name] = claims
            self._claims.rank_last(name, claims[1:])

    def _resolve(self, name: str) -> list[DcServer]:
        servers = self.listed[name]
        if self._is_dev:
            # Every development agent founds a cluster of its own.
            return servers
        if name == self._datacenter:
            own = lineage_of(self._wan.gossip.local)
            related = _without_new_servers(without_rivals(own, servers)) if own else servers
            return [*related, *filter(self.is_in_lan, servers)]
        former = self._claims.holder(name)
        related = self._claims.resolve(
            name,
            servers,
            is_complete=self._has_reconnected,
            has_unlisted=bool(self._unlisted(name)),
        )
        if are_unrelated(former, self._claims.holder(name)):
            self._former.note_replaced(name, former, now=asyncio.get_running_loop().time())
        return _without_new_servers(related)

    def known_cluster(self, name: str) -> str:
        """Return the ID of the cluster whose client agents are expected in a datacenter, or ""."""
        now = asyncio.get_running_loop().time()
        former = self._former.expected(name, self.listed.get(name, ()), now=now)
        return next(iter(former or self._claims.holder(name)), "")

    def is_in_lan(self, server: DcServer) -> bool:
        return any(member.tags.get("id") == server.node_id for member in self._lan.servers)

    def _save(self) -> None:
        by_name = {name: claims for name, claims in self._claims.by_name.items() if claims}
        peers = {name: self._peers_of(name) for name in self._claims.contested()}
        yielded = sorted(self._claims.yielded.intersection(chain(*by_name.values())))
        claims = _SavedClaims(by_name, yielded=yielded, peers=peers)
        if claims != self._saved:
            self._saved = claims
            self._disk.save({FILE: msgspec.json.encode(claims)})

    def _peers_of(self, name: str) -> list[Peer]:
        # JSON cannot hold a member name that is not valid UTF-8.
        peers = (one for one in self._wan.gossip.peers() if one.name.isprintable())
        current = sorted(one for one in peers if one.name.endswith(f".{name}"))
        return self._unrestored.get(name, current)

    async def wait_for_reconnects(self, refresh: Callable[[], None]) -> None:
        """After `RECONNECT_S`, stop expecting the saved clusters, and call `refresh`."""
        await asyncio.sleep(RECONNECT_S)
        self._has_reconnected = True
        refresh()

    async def run(self, refresh: Callable[[], None]) -> None:
        """Log name conflicts, and rank the clusters in them, until canceled."""
        while True:
            self._changed.clear()
            claimants, conflicts = [*self._unchecked], self.conflicts()
            self._unchecked.clear()
            for name, text in conflicts.items():
                if self._log_limit.is_due(name, now=asyncio.get_running_loop().time()):
                    logger.warning("datacenter %s: %s", name, text)
                unranked = self._claims.unranked(name, self.listed.get(name, ()))
                claimants += (Claimant(name, lineage) for lineage in unranked)
            await asyncio.gather(*map(self._rank, claimants))
            if not conflicts:
                await self._changed.wait()
            elif not await is_set_within(self._changed, RETRY_S):
                # Gossip emits no event for the force-leave of a server that it does not list.
                refresh()

    async def _rank(self, claimant: Claimant) -> None:
        """Record `claimant` as a rival, if the holder of its name still responds.

        Gossip takes a while to declare servers failed, so their replacement can seem to be a rival.
        The replacement can even answer their pings, if it has their names and addresses.
        """
        name = claimant.datacenter
        if name == self._datacenter or self._claims.is_rival(name, claimant.lineage):
            return
        for server in self.holders(name):
            is_replaced = server.address in claimant.servers
            if not is_replaced and await self._wan.answers_pings(_wan_name(server)):
                self._claims.rank_last(name, [claimant.lineage])
                self._save()
                return

    def check_later(self, claimant: Claimant) -> None:
        """Make `run` test whether a cluster outside the member list is a rival."""
        if self.holders(claimant.datacenter):
            self._unchecked[claimant] = None
            self._changed.set()

    def admit_member(self, member: Member) -> str | None:
        """Return why `member` must not replace another cluster's server of the same name, or None.

        A site that was cloned with its node names would otherwise keep the holder from returning.
        """
        name, lineage = member.tags.get("dc", ""), lineage_of(member)
        listed = self.listed.get(name, ())
        namesake = next((one for one in listed if _wan_name(one) == member.name), None)
        if namesake is None:
            is_taken = member.name in self._unlisted(name) and self._is_other_host(member)
        else:
            is_elsewhere = namesake.address[0] != member.address.host
            is_taken = is_elsewhere and are_unrelated(namesake.store.lineage, lineage)
        if is_taken and self._claims.is_rival(name, lineage):
            self._kept_out.add(name)
            self._changed.set()
            return (
                f"Member '{member.name}' has the name of a server of another cluster named {name}"
            )
        if is_taken and lineage:
            self.check_later(Claimant(name, lineage))
        return None

    def _is_other_host(self, member: Member) -> bool:
        return self._wan.gossip.identities().get(member.name, "") not in ("", member.tags.get("id"))

    def holders(self, name: str) -> list[DcServer]:
        """Return the live servers of the cluster that has `name`."""
        return [
            one
            for one in self.listed.get(name, ())
            if one.is_alive and one.store.lineage and _wan_name(one) not in self.excluded
        ]

    def conflicts(self) -> dict[str, str]:
        """Describe each datacenter name that is used twice, or is withheld from a rival."""
        withheld = {
            name: text for name in self.contested() if (text := self._describe_outage(name))
        }
        shared = {
            name: describe_shared_name(servers, self.holders(name), is_own=name == self._datacenter)
            for name, servers in with_several_clusters(chain(*self.listed.values())).items()
            # Two clusters in this server's own LAN pool are reported as a store problem.
            if not all(map(self.is_in_lan, servers))
        }
        return shared | withheld

    def _describe_outage(self, name: str) -> str:
        """Say how to give `name` to a rival. Return "" unless one runs while the holder is down."""
        listed = self.listed.get(name, [])
        others = [one for one in listed if not self._claims.is_rival(name, one.store.lineage)]
        lost = [*(_wan_name(one) for one in others if not one.is_alive), *self._unlisted(name)]
        is_awaited = live_clusters(listed) or name in self._kept_out
        if not (lost and is_awaited and self._has_reconnected) or live_clusters(others):
            return ""
        return describe_withheld_name(lost)


def _without_new_servers(servers: list[DcServer]) -> list[DcServer]:
    """Remove the live servers that have no Raft state, if a cluster is running among `servers`.

    They may be about to found another cluster, whose services are not the running cluster's.
    """
    if not live_clusters(servers):
        return servers
    return [one for one in servers if one.store.group or not one.is_alive]


def lineage_of(member: Member) -> Lineage:
    return StoreTag.unpack(member.tags.get(STORE_TAG, "")).lineage


def _wan_name(server: DcServer) -> str:
    return wan_name(server.name, server.datacenter)
