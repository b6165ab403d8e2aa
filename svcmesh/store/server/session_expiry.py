"""The leader's care for sessions: who has not renewed in time, and whose node or check is unwell.

Only the leader does it, and only as the leader: what it decides is proposed here or not at all,
since another leader may know better. A session's time counts from when this leadership last heard
of it: after a change of leader everybody has the whole time again, as in Consul.

The catalog says how the node and the checks are that a session hangs on. It converges, so a record
that is not there may just not have come yet: on a server that was started lately, or right after a
node was registered with another agent. Only what was here and has gone, or is critical, is bad
news. And an agent that falls silent may be back in a moment: for DNS a quick verdict is a gain, but
who holds a lock would lose it by a restart of his agent. So its sessions end after `ABSENCE_S`.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from enum import Enum
from functools import lru_cache
from math import inf
from typing import Any, Final

from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.rows import SERF_CHECK_ID, NodeRow
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.lib.loop.time_slicing import TimeSlicer
from svcmesh.raft.types import Term
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.state import CommandKind, Session, StoreState

_NODE: Final = ""
"""In the place of a check: the node itself."""


class Verdict(Enum):
    """How a session's node and checks are."""

    WELL = "well"
    UNWELL = "unwell"
    """One is critical, or has gone."""
    ABSENT = "absent"
    """Its agent is silent: it may be restarted."""
    UNSEEN = "unseen"
    """One has never been here."""


class SessionHealthChecker:
    """Judges sessions by the catalog, and remembers what it has seen of them."""

    def __init__(
        self,
        node: Callable[[str], NodeRow | None],
        stamp: Callable[[str], int],
        silent_s: Callable[[str], float] = lambda _: 0.0,
    ) -> None:
        """Begin.

        Args:
            node: Finds a node of the catalog by name.
            stamp: Changes whenever that does.
            silent_s: How long ago somebody first missed the agent of a node that has failed.
        """
        self._node, self.stamp, self.silent_s = node, stamp, silent_s
        self._seen: set[tuple[str, str]] = set()
        """(node in lower case, check id)."""
        self._agent_nodes: set[str] = set()
        """Nodes, in lower case, that had an agent when they were last seen."""

    def judge(self, session: Session, *, has_moved: bool = False) -> Verdict:
        """How a session's node and checks are now.

        `has_moved`: it is from another store, and its node may be getting another agent right now:
        what belongs to the old one goes, and what belongs to the new one comes.
        """
        name = session.node.lower()
        found = self._node(session.node)
        if found is not None and found.is_own:
            self._agent_nodes.add(name)
        elif found is not None:
            self._agent_nodes.discard(name)
        elif session.ttl and not session.check_ids and name in self._agent_nodes:
            # The agent has left, perhaps to restart. Only the TTL limits such a session.
            return Verdict.WELL
        statuses = (
            {} if found is None else {c.record.id: c.record.status for c in found.all_checks()}
        )
        is_silent = (
            found is not None
            and found.is_own
            and statuses.get(SERF_CHECK_ID) == HealthStatus.CRITICAL
        )
        verdict = Verdict.WELL
        for part in _parts(session):
            is_there = part in statuses if part else found is not None
            if is_there:
                self._seen.add((name, part))
                is_critical = statuses.get(part) == HealthStatus.CRITICAL
                if part and is_silent and (part == SERF_CHECK_ID or not is_critical):
                    # Nobody runs its checks: what they say is old.
                    verdict = Verdict.ABSENT
                elif is_critical and has_moved and part == SERF_CHECK_ID:
                    verdict = Verdict.ABSENT
                elif is_critical:
                    return Verdict.UNWELL
            elif (name, part) in self._seen:
                if not has_moved:
                    return Verdict.UNWELL
                verdict = Verdict.ABSENT
            elif verdict is Verdict.WELL:
                verdict = Verdict.UNSEEN
        return verdict

    def keep(self, nodes: Collection[str]) -> None:
        """Forget what is of none of these nodes (in lower case)."""
        if len({node for node, _ in self._seen}) > 2 * len(nodes):
            self._seen = {seen for seen in self._seen if seen[0] in nodes}
            self._agent_nodes.intersection_update(nodes)


def _parts(session: Session) -> tuple[str, ...]:
    return (_NODE, *session.check_ids)


_seconds: Final = lru_cache(maxsize=16)(parse_duration)
"""A new leader reads all TTLs at once, most of which are the same few."""


logger = logging.getLogger("sessions")

LOOK_S: Final = 0.2
TTL_MULTIPLIER: Final = 2
"""A session is over after so many times its TTL without a renewal, as in Consul."""
ABSENCE_S: Final = 12.5
"""So long an agent may be silent before the sessions of its node end: ten seconds for a restart,
and what it takes to notice the end and the return."""
UNSEEN_S: Final = 30.0
"""After so long a session without a TTL is over whose node or check this leader has never seen."""
MOVED_UNSEEN_S: Final = 600.0
"""Likewise for one that came with a snapshot: its node's agent may be on its way."""
PAUSE_S: Final = 1.0
"""Time between two expiry scans beyond this is a pause of the server, and does not count."""
ENDING_MAX: Final = 100
"""Sessions that are ended at a time: more would keep the event loop for long."""


def _lifetime_s(session: Session) -> float:
    return TTL_MULTIPLIER * _seconds(session.ttl)


class SessionInvalidator:
    """Ends sessions on the server that leads, from `run` on.

    `wellness` says what the catalog has of a session's node and checks; that can change only with
    `catalog_index`.
    """

    def __init__(
        self,
        consensus: Consensus,
        store: StoreState,
        *,
        wellness: SessionHealthChecker,
        catalog_index: Callable[[], int],
        propose: Callable[[CommandKind, list[Any]], Awaitable[object]],
    ) -> None:
        """`propose` has a command applied if we lead, and raises `SvcmeshError` if not."""
        self._consensus, self._store = consensus, store
        self._wellness, self._catalog_index, self._propose = wellness, catalog_index, propose
        self._loop = asyncio.get_running_loop()
        self._settling = asyncio.Lock()
        self._term = Term(0)
        """The leadership that the following fields belong to."""
        self._settled_index = self._restored_at = -1
        self._judged_at: dict[str, int] = {}
        """Nodes, and as of when their sessions were judged."""
        self._ends_at: dict[str, float] = {}
        self._unseen_since: dict[str, float] = {}
        self._absent_until: dict[str, float] = {}
        self._none_late_until = 0.0
        """Sooner no session can be late, as long as there are the same."""
        self._scanned_at = self._loop.time()
        """When deadlines were last compared with the clock."""
        self._looked_index = -1
        """Of the sessions, when all were looked at."""
        self._ending: set[str] = set()
        """Whose end is decided, and not applied yet: too late to renew."""

    def renew(self, session_id: str) -> Session | None:
        """Give a session its whole time again; None when there is none, or its end is decided."""
        self._look_at_term()
        session = self._store.sessions.get(session_id)
        if session is None or session_id in self._ending:
            return None
        self._count_from_now(session)
        return session

    def note_created(self, session_id: str) -> None:
        """Look at a new session's node and checks: what is there now and not later has gone."""
        session = self._store.sessions.get(session_id)
        if session is not None:
            self._look_at_term()
            self._note_verdict(session)

    async def run(self) -> None:
        """Look after the sessions, until cancelled."""
        self._scanned_at = self._loop.time()
        while True:
            if self._consensus.is_leader:
                await self.settle()
                await self._end(self._late(), "has not been renewed in time")
                await self._end(self._too_long_absent(), "ends: its node has not come back")
            else:
                self._scanned_at = self._loop.time()
            await asyncio.sleep(LOOK_S)

    @property
    def with_ttl(self) -> int:
        """Sessions that end unless they are renewed; as the leader."""
        return len(self._ends_at)

    @property
    def is_settled(self) -> bool:
        """Whether what the catalog says has had its effect."""
        return (
            self._settled_index == self._catalog_index()
            and self._term == self._consensus.raft.term
            and self._restored_at == self._store.sessions.restored_at
        )

    async def settle(self) -> None:
        """Let what the catalog says now have its effect on sessions.

        A read or write that comes after a change of the catalog sees what follows from it.
        """
        if self.is_settled:
            return
        async with self._settling:
            self._look_at_term()
            index, term = self._catalog_index(), self._term
            if self._settled_index == index:
                return
            # Most changes are of nodes that have no session.
            by_node = self._store.sessions.by_node()
            stamps = {node: self._wellness.stamp(node) for node in by_node}
            unwell, slices = list[str](), TimeSlicer()
            for node, sessions in by_node.items():
                for session in sessions if stamps[node] != self._judged_at.get(node) else ():
                    if self._note_verdict(session) is Verdict.UNWELL:
                        unwell.append(session.id)
                    if slices.is_over:
                        await slices.pause()
            if await self._end(unwell, "ends: its node or a check is unwell") and (
                term == self._term
            ):
                self._settled_index, self._judged_at = index, stamps
                self._wellness.keep(stamps)

    def _look_at_term(self) -> None:
        """Begin anew with a new term, or other sessions.

        Others may have renewed what we last counted.
        """
        term, restored_at = self._consensus.raft.term, self._store.sessions.restored_at
        if (term, restored_at) != (self._term, self._restored_at):
            self._restored_at = restored_at
            self._term, self._settled_index = term, -1
            self._ends_at, self._unseen_since, self._judged_at = {}, {}, {}
            self._absent_until = {}
            self._none_late_until = 0.0

    def _note_verdict(self, session: Session) -> Verdict:
        verdict = self._wellness.judge(session, has_moved=self._has_moved(session))
        if verdict is Verdict.UNSEEN:
            since = self._unseen_since.setdefault(session.id, self._loop.time())
            self._none_late_until = min(self._none_late_until, since + self._unseen_s(session))
        else:
            self._unseen_since.pop(session.id, None)
        if verdict is not Verdict.ABSENT:
            self._absent_until.pop(session.id, None)
        elif session.id not in self._absent_until:
            left_s = ABSENCE_S - self._wellness.silent_s(session.node)
            self._absent_until[session.id] = self._loop.time() + left_s
        return verdict

    def _begin_scan(self) -> float:
        """Extend all deadlines by any pause since the last scan, and return the current time.

        No client can renew while this process is not running, as during a VM snapshot. A deadline
        that was set after the pause is not extended beyond its full duration.
        """
        self._look_at_term()
        now = self._loop.time()
        paused_s, self._scanned_at = now - self._scanned_at - PAUSE_S, now
        if paused_s > 0:
            for id_, at in self._ends_at.items():
                if (session := self._store.sessions.get(id_)) is not None:
                    self._ends_at[id_] = min(at + paused_s, now + _lifetime_s(session))
            for id_, at in self._absent_until.items():
                self._absent_until[id_] = min(at + paused_s, now + ABSENCE_S)
            for id_, at in self._unseen_since.items():
                self._unseen_since[id_] = min(at + paused_s, now)
        return now

    def _too_long_absent(self) -> list[str]:
        now, known = self._begin_scan(), self._store.sessions.get
        self._absent_until = {
            id_: at for id_, at in self._absent_until.items() if known(id_) is not None
        }
        return [id_ for id_, at in self._absent_until.items() if at <= now]

    def _late(self) -> list[str]:
        now = self._begin_scan()
        index = self._store.sessions.index
        if now < self._none_late_until and index == self._looked_index:
            return []
        sessions = self._store.sessions.all()
        for session in sessions:
            if session.ttl and session.id not in self._ends_at:
                self._count_from_now(session)
        known = {session.id: session for session in sessions}
        self._ends_at = {id_: at for id_, at in self._ends_at.items() if id_ in known}
        self._unseen_since = {id_: at for id_, at in self._unseen_since.items() if id_ in known}
        unseen_until = [
            at + self._unseen_s(known[id_])
            for id_, at in self._unseen_since.items()
            if not known[id_].ttl
        ]
        self._none_late_until = min([*self._ends_at.values(), *unseen_until], default=inf)
        self._looked_index = index
        return [
            session.id
            for session in sessions
            if self._ends_at.get(session.id, inf) <= now
            # With a TTL, time alone decides as long as nothing is known.
            or (
                not session.ttl
                and self._unseen_since.get(session.id, inf) + self._unseen_s(session) <= now
            )
        ]

    def _has_moved(self, session: Session) -> bool:
        """Whether it came with a snapshot."""
        return session.create_index < self._store.moved_index

    def _unseen_s(self, session: Session) -> float:
        return MOVED_UNSEEN_S if self._has_moved(session) else UNSEEN_S

    def _count_from_now(self, session: Session) -> None:
        if session.ttl:
            self._ends_at[session.id] = ends_at = self._loop.time() + _lifetime_s(session)
            self._none_late_until = min(self._none_late_until, ends_at)

    async def _end(self, session_ids: Collection[str], why: str) -> bool:
        """End sessions; whether all of them have.

        There is no turn of the loop between the decision and the mark that refuses renewals.
        """
        ids = [id_ for id_ in session_ids if id_ not in self._ending]
        self._ending.update(ids)
        try:
            for start in range(0, len(ids), ENDING_MAX):
                some = ids[start : start + ENDING_MAX]
                if not all(await asyncio.gather(*(self._destroy(id_, why) for id_ in some))):
                    return False
        finally:
            self._ending.difference_update(ids)
        return len(ids) == len(session_ids)

    async def _destroy(self, session_id: str, why: str) -> bool:
        logger.info("session %s %s", session_id, why)
        session = self._store.sessions.get(session_id)
        # Its holder may be well, and renew it where the snapshot was made.
        is_lost = (
            session is not None and self._has_moved(session) and session_id in self._unseen_since
        )
        kind = CommandKind.SESSION_LOSE if is_lost else CommandKind.SESSION_DESTROY
        try:
            await self._propose(kind, [session_id, True])
        except SvcmeshError as error:
            # The next look tries again, here or where the new leader is.
            logger.warning("session %s could not be ended: %s", session_id, error)
            return False
        return True
