"""Virtual-time simulation of Raft cluster bootstrap, growth, gossip merges and disk loss.

Each simulated server runs a `MembershipReconciler` on simulated gossip, as
`store/server/cluster.py` does. The simulation records which bootstrap each log originates from,
hidden from the code under test, so that the checkers know which leader a server may follow.
"""

from collections import defaultdict
from collections.abc import Iterable
from copy import deepcopy
from random import Random

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.cluster_meta import NO_CLUSTER_ID, ClusterHeader, ClusterId, ClusterMeta
from svcmesh.raft.effects import Send, SendSnapshot
from svcmesh.raft.messages import AppendRequest, Message
from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ServerId,
    SnapshotMeta,
    Term,
)
from svcmesh.store.server.bootstrap import bootstrap_state, recovery_state
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.reconciler import Bootstrap, MembershipReconciler, Step
from svcmesh.store.server.status import ServerStatus
from svcmesh.store.state.cluster_version import LATEST
from tests.svcmesh.raft.checkers import SafetyChecker
from tests.svcmesh.raft.cluster import SimCluster
from tests.svcmesh.raft.servers import Disk, Observer, SimServer, State

RECONCILE_INTERVAL_S = 0.25
DETECTION_S = 1.5
"""Time until gossip reports an unreachable server as failed."""
DUPLICATE_DETECTION_S = 1.0
"""Time until two servers with the same ID detect each other."""
LAG = 20
"""How many entries a caught-up server may lag while clients are writing."""
BLANK = SnapshotMeta(LogIndex(0), Term(0), Membership(()))

Founder = str


class GroupsChecker(Observer):
    """Checks Raft safety within each cluster, and records which cluster each leader led."""

    def __init__(self) -> None:
        self.of: defaultdict[Founder | None, SafetyChecker] = defaultdict(SafetyChecker)

        self.led: defaultdict[tuple[ServerId, Term], set[Founder | None]] = defaultdict(set)
        """The clusters that each server has led, by server ID and term."""

    def on_leader(self, server: SimServer, term: Term) -> None:
        self.led[server.id, term].add(_founder(server))
        self.of[_founder(server)].on_leader(server, term)

    def on_commit(self, server: SimServer, entry: LogEntry) -> None:
        self.of[_founder(server)].on_commit(server, entry)


def _founder(server: SimServer) -> Founder | None:
    assert isinstance(server, GroupServer)
    if server.founder is None:
        # The server has just received its first entries.
        server.founder = server.founder_of_leader()
    return server.founder


class GroupServer(SimServer):
    """A simulated server with a membership reconciler and a gossip pool."""

    _cluster: World

    def __init__(self, cluster: SimCluster, server_id: ServerId, members: Membership) -> None:
        super().__init__(cluster, server_id, members)
        self.pool, self.expects, self.version_max = "", 0, LATEST
        self.founder: Founder | None = None
        """Identifies the bootstrap from which this server's log originates."""
        self.foundings = 0
        self.has_left = False
        self._seen_at: dict[ServerId, float] = {}
        self._seen_group: dict[ServerId, ClusterId] = {}
        self._seen_predecessors: dict[ServerId, tuple[ClusterId, ...]] = {}

    @property
    def others(self) -> list[GroupServer]:
        """The other servers in this server's gossip pool."""
        return [one for one in self._cluster.groups if one.pool == self.pool and one is not self]

    def start(self) -> None:
        super().start()
        self.has_left = False
        rng = Random(self._cluster.rng.random())
        self._reconciler = MembershipReconciler(
            self.id,
            expects=self.expects,
            new_cluster_id=lambda: ClusterId(f"g{rng.getrandbits(64):016x}"),
            version_max=self.version_max,
            departed=(),
        )
        self._cluster.clock.post(rng.uniform(0, RECONCILE_INTERVAL_S), self._reconcile, self._life)

    def set_release(self, version_max: int) -> None:
        """Restart as a version that supports cluster versions up to `version_max`."""
        self.version_max = version_max
        self.crash()
        self.start()

    def lose_disk(self) -> None:
        """Crash if running, and erase the disk."""
        if self.is_running:
            self.crash()
        self.disk, self.founder = Disk(HardState(), BLANK, {}), None

    def recover_alone(self) -> None:
        """Perform outage recovery as a single-server cluster."""
        cluster_id = ClusterId(f"after-{self.founder}")
        hard_state, meta, entries = recovery_state(
            self.machine, self.applied, cluster_id, cluster_version=LATEST
        )
        state = dict(self.state)
        self.crash()
        self.disk = Disk(hard_state, meta, state, entries)
        self.founder = f"after {self.founder}"
        self.start()

    # -- gossip -----------------------------------------------------------------------------------

    def status(self) -> ServerStatus:
        return ServerStatus(not self.machine.log.is_blank, self.machine.cluster_meta)

    def hear_of(self, other: GroupServer) -> None:
        """Learn of another server through gossip, even if it is not directly reachable."""
        gossiped_ids = {
            one._seen_group.get(other.id, NO_CLUSTER_ID) for one in (*self.others, other)
        }
        cluster_id = (
            other.machine.cluster_meta.cluster_id if other.is_running else max(gossiped_ids)
        )
        self._seen_group.setdefault(other.id, cluster_id)

    def known_to(self, other: GroupServer) -> KnownServer:
        now = self._cluster.clock.now
        links = {(self.id, other.id), (other.id, self.id)}
        if self.is_running and not self.is_paused and not links & self._cluster.cut:
            other._seen_at[self.id] = now
            other._seen_group[self.id] = self.machine.cluster_meta.cluster_id
            other._seen_predecessors[self.id] = self.machine.cluster_meta.predecessors
        is_seen = now - other._seen_at.get(self.id, -DETECTION_S) < DETECTION_S
        presence = ServerLiveness.ALIVE if is_seen else ServerLiveness.FAILED
        if self.has_left:
            presence = ServerLiveness.LEFT
        cluster_id = other._seen_group.get(self.id, NO_CLUSTER_ID)
        store = StoreTag(self.version_max, cluster_id, other._seen_predecessors.get(self.id, ()))
        return KnownServer(self.id, self.id, ("", 0), self.expects, presence, store=store)

    # -- reconciliation -------- ------------------------------------------------------------------

    def _reconcile(self, life: int) -> None:
        if life != self._life or self.raft is None:
            return
        self._cluster.clock.post(RECONCILE_INTERVAL_S, self._reconcile, life)
        if self.is_paused:
            return
        now, reconciler = self.now, self._reconciler
        reconciler.update_servers(
            [self.known_to(self), *(one.known_to(self) for one in self.others)], now=now
        )
        for server in reconciler.servers_to_probe(self.raft, now=now):
            id_ = ServerId(server.id)
            peer = self._cluster.group_server(id_)
            can_answer = peer.is_running and not peer.is_paused
            is_cut = {(self.id, peer.id), (peer.id, self.id)} & self._cluster.cut
            status = peer.status() if can_answer and not is_cut else None
            reconciler.record_status(id_, status, now=now)
        settings = AutopilotSettings(server_stabilization_s=1.0)
        step = reconciler.next_step(self.raft, settings, may_bootstrap=True, now=now)
        if step is not None:
            self._do(step)

    def _do(self, step: Step) -> None:
        match step:
            case Bootstrap(cluster_meta):
                self._bootstrap(cluster_meta)
            case Membership():
                self.change_members(step)
            case ClusterMeta():
                _, effects = self.machine.change_cluster_meta(step, now=self.now)
                self.act(effects)

    def _bootstrap(self, cluster_meta: ClusterMeta) -> None:
        hard_state, meta, entries = bootstrap_state(self.id, cluster_meta)
        self.foundings += 1
        self.founder = f"{self.id}.{self.foundings}"
        self.crash()
        self.disk = Disk(hard_state, meta, {}, list(entries))
        self.start()

    # -- incoming messages ----- -------------------------------------------------------------------

    def receive(self, sender: ServerId, message: Message, heading: ClusterHeader | None) -> None:
        if not self.version_max and (heading is not None or _is_new(message)):
            # Behave like a version that predates cluster headers and metadata entries.
            members = self._cluster.servers[sender].machine.members if self.is_running else None
            assert members is None or self.id not in members.servers, "a member cannot read that"
            return
        super().receive(sender, message, heading)
        self._check()

    def receive_snapshot(
        self, sender: ServerId, ask: SendSnapshot, meta: SnapshotMeta, state: State
    ) -> None:
        super().receive_snapshot(sender, ask, meta, state)
        self._check()

    def founder_of_leader(self) -> Founder | None:
        machine = self.machine
        if machine.leader is None:
            return None
        found = self._cluster.checker.led[machine.leader, machine.term]
        assert len(found) == 1, f"{machine.leader} led {found} in term {machine.term}"
        (founder,) = found
        return founder

    def _check(self) -> None:
        if self.raft is None or self.raft.log.is_blank:
            return
        if self.founder is None:
            self.founder = self.founder_of_leader()
        if self.raft.leader not in (None, self.id):
            leader_founder = self.founder_of_leader()
            assert leader_founder == self.founder, (
                f"{self.id} of {self.founder} obeys one of {leader_founder}"
            )


def _is_new(message: Message) -> bool:
    return isinstance(message, AppendRequest) and any(
        entry.kind == EntryKind.CLUSTER_META for entry in message.entries
    )


class World(SimCluster):
    """Servers that start without state, in gossip pools that may merge."""

    make_server = GroupServer

    def __init__(self, seed: int, pools: dict[str, int], **settings: object) -> None:
        """Create the servers. `pools` gives each pool's size and `bootstrap_expect`."""
        self.checker = GroupsChecker()
        size = sum(pools.values())
        self.copies: dict[ServerId, GroupServer] = {}
        """Servers started from a copy of another server's disk, by their shared ID."""
        super().__init__(seed, 0, spares=size, observer=self.checker, **settings)
        names = [pool for pool, count in pools.items() for _ in range(count)]
        for server, pool in zip(self.groups, names, strict=True):
            server.pool, server.expects = pool, pools[pool]
            server.start()

    @property
    def groups(self) -> list[GroupServer]:
        return [self.group_server(id_) for id_ in self.servers]

    def group_server(self, id_: ServerId) -> GroupServer:
        server = self.servers[id_]
        assert isinstance(server, GroupServer)
        return server

    def of_pool(self, pool: str) -> list[GroupServer]:
        return [server for server in self.groups if server.pool == pool]

    def founded_by(self, founder: Founder) -> list[GroupServer]:
        return [server for server in self.groups if server.founder == founder]

    def is_whole(self, servers: Iterable[GroupServer]) -> bool:
        """Return True if `servers` form one fully upgraded cluster of caught-up voters."""
        members = list(servers)
        ids = {server.id for server in members}
        for leader in self.leaders:
            raft = leader.machine
            last_index = raft.log.last_index
            if (
                leader.id in ids
                and set(raft.members.voters) == ids
                and raft.cluster_meta.version == min(server.version_max for server in members)
                and all((raft.match_of(id_) or 0) >= max(1, last_index - LAG) for id_ in ids)
            ):
                return True
        return False

    def copy_disk(self, first: GroupServer) -> GroupServer:
        """Start a server from a copy of `first`'s disk. One of the two soon yields."""
        copy = GroupServer(self, first.id, Membership(()))
        copy.pool, copy.founder, copy.disk = first.pool, first.founder, deepcopy(first.disk)
        self.copies[first.id] = copy
        copy.start()
        self.clock.post(DUPLICATE_DETECTION_S, self._resolve_duplicate, first, copy)
        return copy

    def _resolve_duplicate(self, first: GroupServer, copy: GroupServer) -> None:
        """Stop one of the duplicates, by the rules of `store/server/duplicate_ids.py`."""
        if first.is_running and copy.is_running:
            is_only_led = copy.machine.leader is not None and first.machine.leader is None
            (first if is_only_led else copy).crash()
        if copy.is_running:
            self.servers[first.id] = copy
        del self.copies[first.id]

    def _deliver(self, sender: ServerId, send: Send) -> None:
        copy = self.copies.get(send.to)
        if copy is not None and self.rng.random() < 0.5:
            # Gossip has two addresses for one ID, so either server may get the message.
            if (sender, send.to) not in self.cut:
                copy.receive(sender, send.message, send.header)
            return
        super()._deliver(sender, send)

    def meet(self) -> None:
        """Merge the gossip pools, so that every server learns of all the others."""
        for server in self.groups:
            server.pool = "one"
        for server in self.groups:
            for other in server.others:
                server.hear_of(other)
