"""The servers' group, looked after: founded, grown, and rid of the dead (`reconciler.py`).

What its servers ask each other is in `server.py`.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP, StoreTag
from svcmesh.errors import StorageError
from svcmesh.net.rpc import RpcPool
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.autopilot import unpack_settings
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.mismatch_monitor import MismatchMonitor, unfounded
from svcmesh.store.server.no_leader import NoLeaderDiagnosis
from svcmesh.store.server.peer_discovery import PeerDiscovery
from svcmesh.store.server.peers_file import PeersFile
from svcmesh.store.server.reconciler import Bootstrap, MembershipReconciler
from svcmesh.store.server.recovery import Recovery, draw_group
from svcmesh.store.server.status import RPC_FAILURES, ServerStatus, ask_standing
from svcmesh.store.state import AutopilotComponent, StoreState
from svcmesh.store.state.cluster_version import LATEST

logger = logging.getLogger("raft")

LOOK_S: Final = 0.25
"""Between two looks at who is there ..."""
SETTLED_LOOK_S: Final = 0.5
"""... and when somebody leads and nothing is to be done: it is most of what an idle server does."""
REFUSED_REST_S: Final = 5.0
"""After the disk has refused to found a group."""
LEADERLESS_S: Final = 10.0
"""After so long without a leader that is a problem ..."""
ELECTION_S: Final = 2.0
"""... and after so long it is looked what has become of the others, ..."""
LOOK_AROUND_S: Final = 5.0
"""... again and again."""
NO_PART: Final = "this server takes no part in the store until its disk can be written"


class RaftCluster:
    """Looks after the group on one server, from `run` on."""

    def __init__(
        self,
        consensus: Consensus,
        store: StoreState,
        pool: RpcPool,
        servers: Callable[[], Sequence[KnownServer]],
        *,
        expects: int,
        has_searched: Callable[[], bool] = lambda: True,
        announce: Callable[[StoreTag], None] = lambda _: None,
        hears_most: Callable[[], bool] = lambda: False,
        folder: Path | None = None,
    ) -> None:
        """Take charge.

        Args:
            consensus: Ours.
            store: The state, with the settings.
            pool: For calls to other servers.
            servers: Gives all server agents that gossip knows, ourselves included.
            expects: How many servers found a group; 0: we wait to be taken in.
            has_searched: Whether whoever we were told to join has answered, or was given up.
            announce: Lets gossip say of which group we are.
            hears_most: Whether other agents are heard that would know of silent servers.
            folder: Where the log is, and what is kept beside it; None: in memory.

        Raises:
            StorageError: An operator has put a file there that cannot be read.
        """
        self.consensus, self.store = consensus, store
        self._pool, self._servers = pool, servers
        self._has_searched, self._announce = has_searched, announce
        self._lookout = PeerDiscovery(
            consensus, pool, servers, hears_most=hears_most, folder=folder
        )
        self._outlook: NoLeaderDiagnosis | None = None
        """What has become of our group, while it has no leader here."""
        self._looked_around_at = self._asked_before_at = -inf
        self._led_before: set[str] = set()
        """Servers of groups that ours has succeeded, and that have a leader all the same."""
        self.recovery = Recovery(
            consensus,
            pool,
            None if folder is None else PeersFile.find(folder),
            self._lookout,
            has_searched=has_searched,
        )
        self._announced: StoreTag | None = None
        self._loop = asyncio.get_running_loop()
        self._caretaker = MembershipReconciler(consensus.id, expects=expects, draw_group=draw_group)
        self._watch, self._newest = MismatchMonitor(), NewestLeads(consensus, pool)
        self._led_at = self._loop.time()
        """When there was a leader last."""

    @property
    def id(self) -> ServerId:
        """Ours."""
        return self.consensus.id

    @property
    def raft(self) -> Raft:
        """To look at."""
        return self.consensus.raft

    @property
    def is_leader(self) -> bool:
        """Whether we take ourselves for the leader."""
        return self.consensus.is_leader

    def change_members(self, members: Membership) -> str | None:
        """Put another membership in force; why not, or None."""
        return self.consensus.change_members(members)

    async def take_votes(self, servers: Collection[ServerId]) -> None:
        """Return when none of these has a vote, because they go soon.

        Raises:
            NoLeaderError: We do not lead.
        """
        self._caretaker.take_votes(servers, now=self._loop.time())
        while True:
            if not self.is_leader:
                raise NoLeaderError
            if set(servers).isdisjoint(self.raft.members.voters):
                return
            await asyncio.sleep(LOOK_S)

    def stable_s(self, server: ServerId) -> float:
        """How long a server has been alive without a break, as we saw it."""
        return self._caretaker.stable_s(server, now=self._loop.time())

    def contact_s(self, server: ServerId) -> float:
        """As the leader: since a server last answered; infinite when it never has."""
        heard_at = self.consensus.raft.heard_at(server)
        return inf if heard_at is None else max(0.0, self._loop.time() - heard_at)

    @property
    def settings(self) -> AutopilotSettings:
        """The operator's, as the store has them."""
        return unpack_settings(self.store.part(AutopilotComponent).settings)

    async def run(self) -> None:
        """Do what is to be done, until cancelled."""
        while True:
            try:
                has_changed = await self.look()
            except StorageError as error:
                logger.error("no group of servers can be founded: %s", error)
                await asyncio.sleep(REFUSED_REST_S)
                continue
            is_settled = self.consensus.leader is not None and not has_changed
            await asyncio.sleep(SETTLED_LOOK_S if is_settled else LOOK_S)

    @property
    def problems(self) -> list[str]:
        """What is wrong with the group, in sentences that say what to do."""
        if self.apart or not self.consensus.has_state:
            return self.apart
        found = self._outlook if self._leaderless_s > LEADERLESS_S else None
        return [] if found is None else [found.text]

    @property
    def apart(self) -> list[str]:
        """Why this server, or another one, is in no group or in another than ours."""
        if not self.consensus.takes_part:
            return [NO_PART]
        # Who is kept out has no leader either, and is not to go on alone.
        if self._watch.problems or self.consensus.has_state:
            return self._watch.problems
        waits_for = unfounded(self._servers())
        return [] if waits_for is None else [waits_for]

    @property
    def _leaderless_s(self) -> float:
        """How long nobody has led, as far as this server hears."""
        return self._loop.time() - self._led_at

    @property
    def is_leaderless(self) -> bool:
        """Whether nobody has led for longer than an election takes, though there is a group."""
        consensus = self.consensus
        is_without = consensus.has_state and consensus.leader is None
        return is_without and self._leaderless_s > ELECTION_S

    async def look_around(self) -> NoLeaderDiagnosis:
        """See what has become of our group, which has no leader here."""
        self._looked_around_at = self._loop.time()
        found = await self._lookout.look()
        self._outlook = None if self.consensus.leader is not None else found
        return found

    @property
    def why_alone(self) -> str:
        """Why this server does not reach others of its group that are alive; empty: it does."""
        return "" if self._outlook is None else self._outlook.cause

    @property
    def is_apart(self) -> bool:
        """Whether this server has a store and no leader, because it is kept out of its group."""
        return (
            self.consensus.has_state
            and self.consensus.leader is None
            and bool(self._watch.problems)
        )

    async def look(self) -> bool:
        """Take one step, if one is due; whether it was."""
        if not self.consensus.takes_part:
            self._led_at = self._loop.time()  # as far as we know
            return False
        servers, caretaker = self._servers(), self._caretaker
        caretaker.see(servers, now=self._loop.time())
        self._measure_contact()
        await self._lookout.keep(servers)
        await self._look_for_trouble(self._tell(), servers)
        await self._newest.look(servers, now=self._loop.time())
        if self.recovery.is_asked_for:
            await self.recovery.go_by_file(servers)
            return True
        await asyncio.gather(*map(self._ask, caretaker.to_ask(self.raft, now=self._loop.time())))
        step = caretaker.next_step(
            self.raft, self.settings, has_searched=self._has_searched(), now=self._loop.time()
        )
        # What is refused is due again at the next look.
        with suppress(NoLeaderError):
            match step:
                case Bootstrap(charter):
                    await self.consensus.found(charter)
                case Membership():
                    self.consensus.change_members(step)
                case ClusterMeta():
                    self.consensus.amend(step)
                case None:
                    return False
        return True

    async def _look_for_trouble(self, own: StoreTag, servers: Sequence[KnownServer]) -> None:
        """See what is wrong with the group, and say it in the log when it lasts."""
        if self.consensus.leader is not None:
            self._led_at, self._outlook = self._loop.time(), None
        elif self.is_leaderless and self._loop.time() - self._looked_around_at > LOOK_AROUND_S:
            await self.look_around()
        await self._ask_predecessors(own, servers)
        led = self._led_before if self.consensus.leader is None else {self.id, *self._led_before}
        charter = self.raft.charter if self.consensus.has_state else None
        self._watch.look(self.id, charter, servers, led=led, now=self._loop.time())
        if self._leaderless_s > LEADERLESS_S and not self._watch.problems:
            for problem in self.problems:
                self._watch.say(problem, now=self._loop.time())

    async def _ask_predecessors(self, own: StoreTag, servers: Iterable[KnownServer]) -> None:
        """See which servers of groups that ours has succeeded have a leader all the same."""
        asked = [
            one
            for one in servers
            if one.store.group in own.former and one.presence is ServerLiveness.ALIVE
        ]
        if self._loop.time() - self._asked_before_at > LOOK_AROUND_S:
            self._asked_before_at = self._loop.time()
            answers = await asyncio.gather(*(ask_standing(self._pool, s.address) for s in asked))
            self._led_before = {
                server.id
                for server, answer in zip(asked, answers, strict=True)
                if isinstance(answer, ServerStatus) and answer.leader
            }

    def _measure_contact(self) -> None:
        others = [server for server in self.raft.members.voters if server != self.id]
        silent_s = max(map(self.contact_s, others), default=inf)
        if self.is_leader and silent_s < inf:
            self.consensus.measures.note_contact(silent_s)

    async def _ask(self, server: KnownServer) -> None:
        answer = await ask_standing(self._pool, server.address)
        standing = answer if isinstance(answer, ServerStatus) else None
        self._caretaker.note(ServerId(server.id), standing, now=self._loop.time())

    def _tell(self) -> StoreTag:
        """Let gossip say of which group we are."""
        charter = self.raft.charter
        group = charter.group or (STATE_WITHOUT_GROUP if self.consensus.has_state else "")
        said = StoreTag(LATEST, group, charter.former)
        if said != self._announced:
            if charter.group and (self._announced is None or self._announced.group != group):
                logger.info("this server is of the group %s", group)
            self._announced = said
            self._announce(said)
        return said


# While servers are upgraded one after the other, one of the newest release leads.
#
# What only a leader does, as ending sessions, is done by the newest rules from the first upgraded
# server on, and not once so and once so.

OPERATE: Final = "raft.operate"
STEADY_S: Final = 10.0
"""So long the same server has led, and between two questions."""
ASK_TIMEOUT_S: Final = 2.0


class NewestLeads:
    """One server's part in it: it asks an older leader to hand over to it."""

    def __init__(self, consensus: Consensus, pool: RpcPool, *, reads: int = LATEST) -> None:
        """`reads` is the level that this release can read."""
        self._consensus, self._pool, self._reads = consensus, pool, reads
        self._leader, self._since = "", 0.0

    async def look(self, servers: Sequence[KnownServer], *, now: float) -> None:
        """Ask, if it is up to us; `servers` are all that gossip knows."""
        leader = self._consensus.leader or ""
        if leader != self._leader:
            self._leader, self._since = leader, now
        if now - self._since < STEADY_S or not leader or leader == self._consensus.id:
            return
        voters = self._consensus.raft.members.voters
        alive = {
            one.id: one
            for one in servers
            if one.id in voters and one.presence is ServerLiveness.ALIVE
        }
        older = alive.get(leader)
        newest = [id_ for id_, one in alive.items() if one.store.reads >= self._reads]
        if older is None or older.store.reads >= self._reads:
            return
        if min(newest, default="") != self._consensus.id:
            return
        self._since = now
        body = ["transfer", [self._consensus.id], 1]
        try:
            await self._pool.call(older.address, OPERATE, body, timeout_s=ASK_TIMEOUT_S)
            logger.info("%s has an older release, and hands leadership over to us", older.name)
        except RPC_FAILURES as error:
            logger.debug("%s does not hand leadership over: %s", older.name, error)
