"""Groups of servers in virtual time: founded, grown, met by others, and robbed of their disks.

Around the simulation of Raft: each server has a caretaker that looks at what gossip says, as
`store/server/cluster.py` runs it. Who founded a server's log is noted beside it, where nothing of ours sees
it: from that the checkers know who may obey whom.
"""

from collections import defaultdict
from collections.abc import Iterable
from copy import deepcopy
from random import Random

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.cluster.lan.tags import StoreTag
from svcmesh.raft.cluster_meta import NO_GROUP, ClusterHeader, ClusterMeta, GroupId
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
from svcmesh.store.server.bootstrap import founding_log, successor
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.reconciler import Bootstrap, MembershipReconciler, Step
from svcmesh.store.server.status import ServerStatus
from svcmesh.store.state.cluster_version import LATEST
from tests.svcmesh.raft.checkers import SafetyChecker
from tests.svcmesh.raft.cluster import SimCluster
from tests.svcmesh.raft.servers import Disk, Observer, SimServer, State

LOOK_S = 0.25
DETECTION_S = 1.5
"""After which gossip says that somebody has failed."""
TWINS_MEET_S = 1.0
"""After which one of two servers with one id has heard of the other, and asked it."""
LAG = 20
"""Entries that may be on their way while clients write."""
BLANK = SnapshotMeta(LogIndex(0), Term(0), Membership(()))

Founder = str


class GroupsChecker(Observer):
    """Raft's promises hold in every group, and no server obeys one of another."""

    def __init__(self) -> None:
        self.of: defaultdict[Founder | None, SafetyChecker] = defaultdict(SafetyChecker)

        self.led: defaultdict[tuple[ServerId, Term], set[Founder | None]] = defaultdict(set)
        """Whose groups a server has led in a term."""

    def on_leader(self, server: SimServer, term: Term) -> None:
        self.led[server.id, term].add(_founder(server))
        self.of[_founder(server)].on_leader(server, term)

    def on_commit(self, server: SimServer, entry: LogEntry) -> None:
        self.of[_founder(server)].on_commit(server, entry)


def _founder(server: SimServer) -> Founder | None:
    assert isinstance(server, GroupServer)
    if server.founder is None:
        # It has just been given its first entries.
        server.founder = server.founder_of_leader()
    return server.founder


class GroupServer(SimServer):
    """A server with a caretaker, in a gossip pool."""

    _cluster: "World"

    def __init__(self, cluster: "SimCluster", server_id: ServerId, members: Membership) -> None:
        super().__init__(cluster, server_id, members)
        self.pool, self.expects, self.reads = "", 0, LATEST
        self.founder: Founder | None = None
        """Who founded the group whose log is on the disk."""
        self.foundings = 0
        self.has_left = False
        self._seen_at: dict[ServerId, float] = {}
        self._seen_group: dict[ServerId, GroupId] = {}

    @property
    def others(self) -> list["GroupServer"]:
        """The servers that gossip knows besides this one."""
        return [one for one in self._cluster.groups if one.pool == self.pool and one is not self]

    def start(self) -> None:
        super().start()
        self.has_left = False
        rng = Random(self._cluster.rng.random())
        self._caretaker = MembershipReconciler(
            self.id,
            expects=self.expects,
            draw_group=lambda: GroupId(f"g{rng.getrandbits(64):016x}"),
            reads=self.reads,
        )
        self._cluster.clock.post(rng.uniform(0, LOOK_S), self._look, self._life)

    def set_release(self, reads: int) -> None:
        """Restart with a release that can read this."""
        self.reads = reads
        self.crash()
        self.start()

    def lose_disk(self) -> None:
        """Crash, and come back with an empty disk."""
        if self.is_running:
            self.crash()
        self.disk, self.founder = Disk(HardState(), BLANK, {}), None

    def go_on_alone(self) -> None:
        """The operator has given up the others for lost."""
        group = GroupId(f"after-{self.founder}")
        hard_state, meta, entries = successor(self.machine, self.applied, group, level=LATEST)
        state = dict(self.state)
        self.crash()
        self.disk = Disk(hard_state, meta, state, entries)
        self.founder = f"after {self.founder}"
        self.start()

    # -- what others see --------------------------------------------------------------------------

    def standing(self) -> ServerStatus:
        return ServerStatus(not self.machine.log.is_blank, self.machine.charter)

    def hear_of(self, other: "GroupServer") -> None:
        """Gossip tells of a server, whether it can be reached from here or not."""
        told = {one._seen_group.get(other.id, NO_GROUP) for one in (*self.others, other)}
        group = other.machine.charter.group if other.is_running else max(told)
        self._seen_group.setdefault(other.id, group)

    def known_to(self, other: "GroupServer") -> KnownServer:
        now = self._cluster.clock.now
        links = {(self.id, other.id), (other.id, self.id)}
        if self.is_running and not self.is_paused and not links & self._cluster.cut:
            other._seen_at[self.id] = now
            other._seen_group[self.id] = self.machine.charter.group
        is_seen = now - other._seen_at.get(self.id, -DETECTION_S) < DETECTION_S
        presence = ServerLiveness.ALIVE if is_seen else ServerLiveness.FAILED
        if self.has_left:
            presence = ServerLiveness.LEFT
        group = other._seen_group.get(self.id, NO_GROUP)
        store = StoreTag(self.reads, group)
        return KnownServer(self.id, self.id, ("", 0), self.expects, presence, store=store)

    # -- looking after the group ------------------------------------------------------------------

    def _look(self, life: int) -> None:
        if life != self._life or self.raft is None:
            return
        self._cluster.clock.post(LOOK_S, self._look, life)
        if self.is_paused:
            return
        now, caretaker = self.now, self._caretaker
        caretaker.see([self.known_to(self), *(one.known_to(self) for one in self.others)], now=now)
        for server in caretaker.to_ask(self.raft, now=now):
            id_ = ServerId(server.id)
            asked = self._cluster.group_server(id_)
            can_answer = asked.is_running and not asked.is_paused
            is_cut = {(self.id, asked.id), (asked.id, self.id)} & self._cluster.cut
            standing = asked.standing() if can_answer and not is_cut else None
            caretaker.note(id_, standing, now=now)
        settings = AutopilotSettings(server_stabilization_s=1.0)
        step = caretaker.next_step(self.raft, settings, has_searched=True, now=now)
        if step is not None:
            self._do(step)

    def _do(self, step: Step) -> None:
        match step:
            case Bootstrap(charter):
                self._found(charter)
            case Membership():
                self.change_members(step)
            case ClusterMeta():
                _, effects = self.machine.amend(step, now=self.now)
                self.act(effects)

    def _found(self, charter: ClusterMeta) -> None:
        hard_state, meta, entries = founding_log(self.id, charter)
        self.foundings += 1
        self.founder = f"{self.id}.{self.foundings}"
        self.crash()
        self.disk = Disk(hard_state, meta, {}, list(entries))
        self.start()

    # -- what comes from others -------------------------------------------------------------------

    def receive(self, sender: ServerId, message: Message, heading: ClusterHeader | None) -> None:
        if not self.reads and (heading is not None or _is_new(message)):
            # As the release that knows of neither.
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
            theirs = self.founder_of_leader()
            assert theirs == self.founder, f"{self.id} of {self.founder} obeys one of {theirs}"


def _is_new(message: Message) -> bool:
    return isinstance(message, AppendRequest) and any(
        entry.kind == EntryKind.CHARTER for entry in message.entries
    )


class World(SimCluster):
    """Servers that begin with nothing, in gossip pools that may meet."""

    make_server = GroupServer

    def __init__(self, seed: int, pools: dict[str, int], **settings: object) -> None:
        """`pools`: how many servers there are in each; as many are expected."""
        self.checker = GroupsChecker()
        size = sum(pools.values())
        self.copies: dict[ServerId, GroupServer] = {}
        """Servers that were started with a copy of another one's disk, by the id of both."""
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
        """Whether they are one group, at the highest level, where all vote and none is behind."""
        members = list(servers)
        ids = {server.id for server in members}
        for leader in self.leaders:
            raft = leader.machine
            last_index = raft.log.last_index
            if (
                leader.id in ids
                and set(raft.members.voters) == ids
                and raft.charter.level == min(server.reads for server in members)
                and all((raft.match_of(id_) or 0) >= max(1, last_index - LAG) for id_ in ids)
            ):
                return True
        return False

    def copy_disk(self, first: GroupServer) -> GroupServer:
        """Start another server with what is on a disk now; soon one of both gives way."""
        copy = GroupServer(self, first.id, Membership(()))
        copy.pool, copy.founder, copy.disk = first.pool, first.founder, deepcopy(first.disk)
        self.copies[first.id] = copy
        copy.start()
        self.clock.post(TWINS_MEET_S, self._twins_meet, first, copy)
        return copy

    def _twins_meet(self, first: GroupServer, copy: GroupServer) -> None:
        """As `store/server/duplicate_ids.py` decides it."""
        if first.is_running and copy.is_running:
            is_only_led = copy.machine.leader is not None and first.machine.leader is None
            (first if is_only_led else copy).crash()
        if copy.is_running:
            self.servers[first.id] = copy
        del self.copies[first.id]

    def _deliver(self, sender: ServerId, send: Send) -> None:
        copy = self.copies.get(send.to)
        if copy is not None and self.rng.random() < 0.5:
            # Gossip has two places for one id, and nobody knows which counts.
            if (sender, send.to) not in self.cut:
                copy.receive(sender, send.message, send.heading)
            return
        super()._deliver(sender, send)

    def meet(self) -> None:
        """Somebody has joined one pool to the other: each hears of all members of the other."""
        for server in self.groups:
            server.pool = "one"
        for server in self.groups:
            for other in server.others:
                server.hear_of(other)
