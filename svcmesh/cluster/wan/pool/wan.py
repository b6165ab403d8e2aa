"""A server's membership in the WAN gossip pool, which connects all datacenters' servers.

Client agents query a server instead (`wan_client.py`).
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final

from gossip import KeyReport
from gossip.config import GossipConfig
from gossip.errors import StateError
from gossip.serf.events import (
    Event,
    Member,
    MemberEvent,
    MemberLeft,
    MemberReaped,
    MemberStatus,
    UserPayloadReceived,
)
from gossip.swim.drops import TCP_PING_ONLY
from gossip.swim.effects import MessageDropped, StallNoticed
from gossip.types import Address, MemberName
from gossip.types import Peer as GossipPeer
from svcmesh.catalog.catalog import Catalog
from svcmesh.cluster.common.cluster_selection import SelectedCluster
from svcmesh.cluster.common.join_rules import PoolKnowledge, PoolServers
from svcmesh.cluster.common.joining import Joiner
from svcmesh.cluster.common.keyring import PoolKeyring
from svcmesh.cluster.common.missing import MissingMembers
from svcmesh.cluster.common.peers import WAN_FILES, PoolState
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.pool_log import PoolLog
from svcmesh.cluster.common.tags import WanAdmission, consul_wan_refusal, wan_name, wan_tags
from svcmesh.cluster.lan.lan import DEAD_NODE_RECLAIM_S, LanPool, gossip_config
from svcmesh.cluster.wan.distances import Distances, by_distance
from svcmesh.cluster.wan.names.name_claims import Lineage
from svcmesh.cluster.wan.names.name_guard import NameGuard, lineage_of
from svcmesh.cluster.wan.names.name_refusal import NameRefusals
from svcmesh.cluster.wan.names.rebuilds import FirstClients
from svcmesh.cluster.wan.names.refusal_notices import REFUSAL_NOTICE
from svcmesh.cluster.wan.pings.ping_times import PingTimes
from svcmesh.cluster.wan.pool.blocked_udp import BlockedUdp
from svcmesh.cluster.wan.pool.flooding import Flooding
from svcmesh.cluster.wan.pool.id_conflicts import IdConflicts
from svcmesh.cluster.wan.pool.learning import DatacenterLearner, ListWanPeers, WanPeers
from svcmesh.cluster.wan.pool.packet_sizes import PacketSizes
from svcmesh.cluster.wan.pool.summary_loop import SummaryRuntime
from svcmesh.cluster.wan.pool.wan_client import offered
from svcmesh.cluster.wan.pool.wan_keys import KeyChange
from svcmesh.cluster.wan.summaries.listing import GlobalService
from svcmesh.cluster.wan.summaries.machine import Peer
from svcmesh.cluster.wan.topology import (
    SERVERS_MAX,
    DcPlace,
    DcServer,
    datacenter_distances,
    datacenters_by_distance,
    nearest_first,
    places,
    servers_in_wan,
    wan_servers,
    with_measured_distances,
)
from svcmesh.config import AgentConfig
from svcmesh.errors import JoinError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.write_steps import allow_cancel, must_finish
from svcmesh.net.rpc import RpcMethods, RpcPool
from svcmesh.net.rpc.sockets import WAN_SEGMENT_BYTES

logger = logging.getLogger("agent.wan")

NO_ACL_REPLICA_TAG: Final = "no_acl_replica"
"""Set by the leader of a secondary datacenter while its first ACL replication fails."""

FLOOD_INTERVAL_S: Final = 5.0
"""The interval between checks for LAN servers missing from the WAN pool, absent any change."""
FLOOD_PAUSE_S: Final = 0.2
"""The minimum interval between those checks."""

DISCOVERY_WAIT_S: Final = 5.0
"""For this long after startup, queries for all datacenters wait for a remote one to appear."""
DISCOVERY_POLL_S: Final = 0.05

TOPOLOGY_CACHE_S: Final = 1.0
"""How long distances are cached. Membership changes invalidate the cache immediately."""


class WanPool:
    """A server's membership in the WAN gossip pool."""

    def __init__(
        self,
        config: AgentConfig,
        disk: GroupCommitter,
        lan: LanPool,
        catalog: Catalog,
        state: PoolState,
        calls: RpcPool,
    ) -> None:
        """Load the pool's keyring. `state` is the pool state persisted by earlier runs.

        Raises:
            StorageError: The data directory cannot be read or written.
        """
        # As in Consul, the LAN keys are the default.
        keyring = PoolKeyring(
            disk,
            WAN_FILES,
            config.encrypt_wan,
            setting="encrypt_wan",
            default=lan.pool.keys,
            is_persisted=not config.disable_keyring_file,
        )
        self._config, self._lan, self._state = config, lan, state
        self._calls, self._clients = calls, FirstClients(lan.members, catalog.view)
        self._discovery_until = 0.0
        """Until this time, configured or previously known datacenters may not have joined yet."""
        self._unreached = {_datacenter_of(peer.name) for peer in state.known_peers}
        """The datacenters that may have a lost server, but no member in the pool.

        The previous run or another local server knew them, or the pool has dropped a server."""
        self._unreached.discard(config.datacenter)
        self._expects_others = bool(
            self._unreached or config.start_join_wan or config.retry_join_wan
        )
        self._has_seen_others = False
        self.name: Final = wan_name(config.node_name, config.datacenter)
        self.pool = pool = GossipPool(state, keyring)
        self._names = NameGuard(config, disk, lan, pool)
        self._refusals = NameRefusals(config, pool, self._names)
        self.blocked_udp = BlockedUdp(pool)
        self._packet_sizes = PacketSizes(pool, calls, self)
        missing = MissingMembers(
            pool.present_count,
            lambda: [one for one in self.members() if one.tags.get("dc") != config.datacenter],
            kind=lambda member: f"server in {member.tags.get('dc')}",
        )
        self.joiner = Joiner(
            pool,
            replays=False,
            what="the WAN pool",
            missing_peers=missing.describe_missing,
            knowledge=lambda: PoolKnowledge(PoolServers.UNKNOWN, state.peer_use),
        )
        self._tasks = BackgroundTasks()
        self._changed = asyncio.Event()
        self._server_cache: tuple[float, list[DcServer]] = (-inf, [])
        """The cache's expiry time, and all servers."""
        self.ping_times: Final = PingTimes()
        self._summaries = SummaryRuntime(
            Peer(self.name, config.datacenter, lan.node_id),
            catalog.view,
            is_ready=lambda: catalog.readiness.doubt is None,
            send=lambda to, payload, by_stream: pool.send_payload(
                MemberName(to), payload, by_stream
            ),
        )
        self._selected: defaultdict[str, SelectedCluster] = defaultdict(
            lambda: SelectedCluster("", save=lambda _: None)
        )
        """The selected Raft cluster of each datacenter."""
        self._flooding = Flooding(node_name=config.node_name, datacenter=config.datacenter)
        self._log = PoolLog(logger, role="server", own_name=self.name)
        self._readiness = catalog.readiness
        self._learner = DatacenterLearner(
            calls,
            others=self._other_local_servers,
            add_peers=self._add_peers,
            add_claims=self._add_claims,
        )
        lan.listen(self._changed.set)
        lan.listen(self._learner.note_lan_change)

    async def start(self) -> None:
        """Start WAN gossip and begin joining the other servers of this datacenter.

        Raises:
            GossipError, OSError: The address cannot be bound.
        """
        config = self._config
        port = config.ports.serf_wan
        address = Address(config.advertise_addr_wan, port)
        admission = WanAdmission(
            name=self.name,
            node_id=self._lan.node_id,
            address=address,
            id_conflict=IdConflicts(self.pool, self._tasks).reason,
        )
        await self.pool.start(
            _gossip_config(config),
            name=self.name,
            bind=Address(config.serf_wan_addr, port),
            advertise=address,
            tags=wan_tags(self._lan.pool.gossip.local.tags),
            admit=partial(self._admit, admission),
            admit_pool=self._admit_pool,
            on_event=self._on_event,
        )
        if self._expects_others:
            self._discovery_until = asyncio.get_running_loop().time() + DISCOVERY_WAIT_S
        self._refresh()
        self._tasks.spawn(self._keep_flooding())
        self._tasks.spawn(self._learner.run())
        self._tasks.spawn(self._packet_sizes.run())
        self._tasks.spawn(self._names.wait_for_reconnects(self._refresh))
        self._tasks.spawn(self._names.run(self._refresh))

    def _admit(self, admission: WanAdmission, members: Sequence[Member]) -> str | None:
        reason = admission(members) or self._lan.duplicate_ids.refusal
        # A longer list is a whole pool, whose members are then admitted one at a time.
        if reason is None and len(members) == 1:
            return consul_wan_refusal(members) or self._names.admit_member(members[0])
        return reason

    def _admit_pool(self, members: Sequence[Member], _is_reconnect: bool) -> str | None:
        if reason := consul_wan_refusal(members):
            return reason
        former = set(map(_datacenter_of, self._state.former_names)) - {self._config.datacenter}
        return None if former or self._has_seen_others else self._refusals.refusal(members)

    async def leave(self) -> None:
        """Leave the WAN pool gracefully. `start` can be called again afterward."""
        await self._tasks.cancel_all()
        await self.joiner.close()
        await self.pool.leave()
        self._refresh()

    async def close(self) -> None:
        """Stop gossip without leaving, so other members will see this server as failed."""
        await self._tasks.cancel_all()
        await self.joiner.close()
        self._summaries.close()
        await self.pool.close()

    async def _keep_flooding(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            targets = self._flooding.targets(self._lan.servers, self.members(), now=loop.time())
            if targets:
                await self._flood(targets)
            await is_set_within(self._changed, FLOOD_INTERVAL_S)
            await asyncio.sleep(FLOOD_PAUSE_S)
            self._changed.clear()

    async def _flood(self, targets: Sequence[str]) -> None:
        try:
            await self.joiner.join(targets)
        except JoinError as error:
            # Retried later. The server's WAN gossip may start shortly after its tags appear.
            logger.debug("%s", error)
        except StateError:
            logger.debug("not joining servers to the WAN pool: this agent is leaving")

    # -- learning the datacenters from other local servers ---------------------------------------

    def _other_local_servers(self) -> list[tuple[str, int]]:
        return servers_in_wan(
            one
            for one in self._lan.servers
            if one.status is MemberStatus.ALIVE and one.name != self._config.node_name
        )

    def _add_peers(self, peers: Sequence[GossipPeer]) -> None:
        self.pool.gossip.add_known_peers(peers)
        self._unreached.update(_datacenter_of(peer.name) for peer in peers)
        self._state.note_change()

    def _add_claims(self, contested: Mapping[str, list[Lineage]]) -> None:
        self._names.learn(contested)
        self._refresh()

    async def _list_peers(self, _: ListWanPeers, __: float) -> WanPeers:
        peers = self.pool.gossip.peers() if self.pool.is_started else []
        others = set(self.datacenters()[1:])
        remote = [one for one in peers if _datacenter_of(one.name) in others]
        return WanPeers(
            [(one.name, one.address.host, one.address.port) for one in remote[:SERVERS_MAX]],
            is_complete=self._learner.has_learned and self.knows_datacenters,
            has_seen_others=self._has_seen_others or self._learner.has_seen_others,
            contested=self._names.contested(),
        )

    @property
    def is_learning(self) -> bool:
        """Whether another local server may know a datacenter that this one does not."""
        if self._learner.has_learned or not self.pool.is_started:
            return False
        # A new server that has not synced may not have found the other servers yet.
        is_joining = not (self._readiness.is_ready or self._state.known_peers)
        return is_joining or bool(self._other_local_servers())

    # -- queries --------------------------------------------------------------------------------

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods offered to agents in this datacenter."""
        return {**offered(self), **ListWanPeers.handled_by(self._list_peers)}

    def members(self) -> Sequence[Member]:
        """Return all members of the WAN pool, including this server."""
        return self.pool.members()

    @property
    def knows_datacenters(self) -> bool:
        """False while `is_learning`, or if other datacenters are expected but none was reached."""
        if self.is_learning:
            return False
        if self._has_seen_others or self._learner.has_seen_others:
            return True
        self._update_unreached()
        is_starting = asyncio.get_running_loop().time() < self._discovery_until
        return not (is_starting or self._unreached or self.joiner.failure is not None)

    def datacenters(self) -> list[str]:
        """Return all datacenters: the local one, others by distance, then unreachable ones."""
        listed = datacenters_by_distance(
            self._servers(), self._config.datacenter, self.ping_times.of_datacenters()
        )
        return listed + self._remembered()

    def _remembered(self) -> list[str]:
        """Return the remembered or learned datacenters that have no member in the pool."""
        self._update_unreached()
        return sorted(self._unreached) if self.pool.is_started else []

    def unlisted_servers(self, datacenter: str) -> list[str]:
        """Return the WAN names of a datacenter's lost servers, if it has no member in the pool."""
        if datacenter not in self._remembered():
            return []
        return [name for name in self.pool.missing_peers() if _datacenter_of(name) == datacenter]

    def known_cluster(self, datacenter: str) -> str:
        """Return `Execute.known_cluster` for a read that goes to `datacenter`."""
        return self._names.known_cluster(datacenter)

    def awaits_clients(self, known_cluster: str) -> bool:
        """Return whether this server's cluster has replaced another, and lacks its clients."""
        if not (known_cluster and self.pool.is_started):
            return False
        is_replaced = known_cluster not in lineage_of(self.pool.gossip.local)
        return is_replaced and not self._clients.have_joined()

    def is_retired(self) -> bool:
        """Return whether every server of the local datacenter is leaving or has left."""
        own, gone = self._config.datacenter, (MemberStatus.LEAVING, MemberStatus.LEFT)
        if not self.pool.is_started or self.pool.gossip.local.status not in gone:
            return False
        staying = [one.name for one in self.members() if one.status not in gone]
        return own not in map(_datacenter_of, [*staying, *self.pool.missing_peers()])

    def _update_unreached(self) -> None:
        if self._unreached and self.pool.is_started:
            # `force-leave` removes a server from the missing peers.
            self._unreached &= set(map(_datacenter_of, self.pool.missing_peers()))
            self._unreached -= {one.datacenter for one in self._servers()}

    def failures(self) -> dict[str, str]:
        """Return the federation problems that datacenter health does not show, for `doctor`."""
        unreplicated = {
            name: "has never replicated ACLs, so global tokens do not work there. Run "
            f"`svcmesh doctor` on its server at {one.address.host}"
            for one in self.members()
            if NO_ACL_REPLICA_TAG in one.tags and one.status is MemberStatus.ALIVE
            if (name := _datacenter_of(one.name)) != self._config.datacenter
        }
        found = unreplicated | self._packet_sizes.failures | self._names.conflicts()
        return {
            f"datacenter {name}": text for name, text in found.items()
        } | self.joiner.shared_address.failures()

    def announce_acl_replica(self, *, is_missing: bool) -> None:
        """Tell `doctor` in other datacenters whether this one cannot get its first copy of ACLs."""
        if self.pool.is_started:
            self.pool.set_tag(NO_ACL_REPLICA_TAG, "1" if is_missing else "")

    def servers(self, datacenter: str) -> list[DcServer]:
        """Return a datacenter's svcmesh servers, live ones first and then by distance.

        If several Raft clusters use the name, only one is selected: among unrelated clusters by
        `names/name_guard.py`, and among a cluster and its recovered successors by
        `SelectedCluster`.
        """
        wanted = datacenter.lower()
        found = [
            one
            for one in self._servers()
            if one.datacenter == wanted and one.is_svcmesh
            if wan_name(one.name, wanted) not in self._names.excluded
        ]
        if not found:
            return []
        alive = [one.node_id for one in found if one.is_alive]
        selected = self._selected[wanted].choose({one.node_id: one.store for one in found}, alive)
        return nearest_first(one for one in found if one.node_id in selected or not one.is_alive)

    async def places(self) -> list[DcPlace]:
        """Return the server coordinates of each datacenter, in the order of `datacenters`."""
        await self._wait_for_discovery()
        return places(self._servers(), self.datacenters())

    def distances(self) -> Distances:
        """Return the round-trip times to the other datacenters, including unreachable ones."""
        return datacenter_distances(
            self._servers(), self._config.datacenter, self.ping_times.of_datacenters()
        )

    async def places_by_distance(self) -> list[DcPlace]:
        """Like `places`, but an unreachable datacenter keeps its position."""
        return by_distance(await self.places(), self.distances())

    async def services(self) -> list[GlobalService]:
        """Return all datacenters' services, sorted by name, with their instance counts.

        Each service lists its counts in the order of `datacenters`.
        """
        await self._wait_for_discovery()
        return await self._summaries.services(self.datacenters())

    async def _wait_for_discovery(self) -> None:
        """Shortly after startup, wait for an expected remote datacenter to appear."""
        clock = asyncio.get_running_loop().time
        # Poll, because the wait can also end by timeout.
        while clock() < self._discovery_until and (self.is_learning or not self._lists_others()):  # noqa: ASYNC110
            await asyncio.sleep(DISCOVERY_POLL_S)

    def _lists_others(self) -> bool:
        return any(one.datacenter != self._config.datacenter for one in self._servers())

    def counters(self) -> Mapping[str, int]:
        """Return the gossip and summary counters accumulated since startup."""
        if not self.pool.is_started:
            return {}
        metrics = self._summaries.summaries.metrics
        return {
            **self.pool.gossip.counters,
            **{f"summaries.{key}": metrics[key] for key in metrics},
        }

    def stats(self) -> dict[str, object]:
        """Return the `serf_wan` section of `svcmesh info`."""
        if not self.pool.is_started:
            return {}
        return {**self.pool.gossip.stats(), "encrypted": self.pool.keys is not None}

    async def join(self, address: str) -> int:
        """Join the WAN pool through `address` and return the number of members contacted.

        Raises:
            JoinError: No member was reached, or WAN gossip has not started.
        """
        if not self.pool.is_started:
            raise JoinError("This server joins the WAN pool only after the store cutover")
        return await self.joiner.join([address])

    def _servers(self) -> list[DcServer]:
        now = asyncio.get_running_loop().time()
        if now >= self._server_cache[0]:
            self._server_cache = (now + TOPOLOGY_CACHE_S, self._read_servers())
        return self._server_cache[1]

    def _read_servers(self) -> list[DcServer]:
        if not self.pool.is_started:
            return []
        gossip = self.pool.gossip
        found = wan_servers(gossip.members(), gossip.cached_coordinate, here=gossip.coordinate())
        return with_measured_distances(found, self._config.datacenter, self.ping_times.of_server)

    async def change_keys(self, change: KeyChange) -> KeyReport | None:
        """Run a keyring operation on every server; see `wan_keys.ChangeKeys`."""
        lan, wan = self._lan.pool.keys, self.pool.keys
        # The keys can differ without `encrypt_wan`: it may be new since the start, or removed.
        is_separate = lan is not None and wan is not None and set(lan.keys).isdisjoint(wan.keys)
        has_own_key = is_separate or self._config.encrypt_wan is not None
        if not self.pool.is_started or (change.is_lans and has_own_key):
            return None
        # A change of both pools must also reach the LAN pool.
        on_send = must_finish if change.is_lans else allow_cancel
        return await self.pool.change_keys(
            change.operation, change.key, relay_factor=change.relay_factor, on_send=on_send
        )

    # -- events ---------------------------------------------------------------------------------

    def _refresh(self, left: Member | None = None) -> None:
        """Update all that is derived from the member table. `left` has just left the pool."""
        self._server_cache = (-inf, [])
        self._names.update(self._read_servers(), left)
        self._summaries.set_members(self.members(), self._names.excluded)

    def _on_event(self, event: Event) -> None:
        if not isinstance(event, StallNoticed):  # The LAN pool already logs stalls.
            self._log.note(event, self.pool, now=asyncio.get_running_loop().time())
        if isinstance(event, MemberEvent):
            self._state.note_change()
            self._changed.set()
            self._refresh(event.member if isinstance(event, MemberLeft) else None)
            own = self._config.datacenter
            if any(one.tags.get("dc") != own for one in self.members()):
                self._has_seen_others = True
            if isinstance(event, MemberLeft | MemberReaped):
                self._unreached |= {_datacenter_of(event.member.name)} - {own}
        elif isinstance(event, UserPayloadReceived) and event.payload.startswith(REFUSAL_NOTICE):
            self._refusals.handle_notice_untrusted(event.payload, event.source)
        elif isinstance(event, UserPayloadReceived):
            self._summaries.receive(event.payload, event.reply)
        elif isinstance(event, MessageDropped) and event.reason == TCP_PING_ONLY:
            name, _, _ = event.detail.rpartition(": ")
            self._tasks.spawn(self.blocked_udp.watch(MemberName(name)))
        # svcmesh sends no user events or queries in this pool.


def _datacenter_of(member_name: str) -> str:
    return member_name.rpartition(".")[2]


def _gossip_config(config: AgentConfig) -> GossipConfig:
    lan = gossip_config(config)
    return replace(
        lan,
        swim=replace(
            config.swim_config_wan(),
            dead_node_reclaim_s=DEAD_NODE_RECLAIM_S,
            tcp_segment_bytes=WAN_SEGMENT_BYTES,
        ),
        serf=replace(lan.serf, reconnect_timeout_s=config.reconnect_timeout_wan_s),
    )
