"""What one server does about its group, step by step: founds it, or as its leader looks after it.

No I/O. Whoever runs it says who is there (`see`), asks those that it wants to know more of
(`to_ask`, `note`), and carries out `next_step`. The rules themselves are in `membership_rules.py`.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.cluster_meta import ClusterMeta, GroupId
from svcmesh.raft.effects import Role
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.cluster_mismatch import ClusterMismatch, kinship, state_told
from svcmesh.store.server.membership_rules import (
    AutopilotSettings,
    Candidate,
    lag_of,
    may_found,
    next_charter,
    next_members,
)
from svcmesh.store.server.status import ServerStatus
from svcmesh.store.state.cluster_version import LATEST

SILENT_S: Final = 0.5
"""A member that the leader has not heard for so long may have lost its disk."""
HEARD_S: Final = 5.0
"""One that it has heard so lately is alive, whatever gossip says."""
STANDING_S: Final = 1.0
"""So long an answer counts."""
VOTELESS_S: Final = 60.0
"""So long a server may take to go that is to have no vote."""
FAILED_S: Final = 60.0
"""So long a server that failed counts as one that is still there."""
RESTART_S: Final = 30.0
"""Who has left may be on its way back with a later release: the group's name waits for it."""


class Bootstrap(Struct, frozen=True):
    """Found a group."""

    charter: ClusterMeta


Step = Bootstrap | Membership | ClusterMeta


class MembershipReconciler:
    """Looks after the group on one server. `now` is monotonic seconds."""

    def __init__(
        self,
        own_id: ServerId,
        *,
        expects: int,
        draw_group: Callable[[], GroupId],
        reads: int = LATEST,
    ) -> None:
        """`expects`: how many servers found the group, 0: we wait to be taken in."""
        self._id, self._expects, self._draw_group, self._reads = own_id, expects, draw_group, reads
        self._now = 0.0
        """When we saw the servers last."""
        self._known: dict[ServerId, KnownServer] = {}
        self._alive_since: dict[ServerId, float] = {}
        self._failed_since: dict[ServerId, float] = {}
        self._left_since: dict[ServerId, float] = {}
        self._standings: dict[ServerId, tuple[ServerStatus | None, float]] = {}
        self._voteless: frozenset[ServerId] = frozenset()
        self._voteless_until = 0.0

    # -- what is known --------------------------------------------------------------------------

    def see(self, servers: Iterable[KnownServer], *, now: float) -> None:
        """Take what gossip says of all server agents, ourselves included."""
        self._now, self._known = now, {ServerId(server.id): server for server in servers}
        self._alive_since = self._since(ServerLiveness.ALIVE, self._alive_since, now)
        self._failed_since = self._since(ServerLiveness.FAILED, self._failed_since, now)
        self._left_since = self._since(ServerLiveness.LEFT, self._left_since, now)
        self._standings = {
            id_: (standing, at)
            for id_, (standing, at) in self._standings.items()
            if id_ in self._known and now - at < STANDING_S
        }

    def _since(
        self, presence: ServerLiveness, before: Mapping[ServerId, float], now: float
    ) -> dict[ServerId, float]:
        return {
            id_: before.get(id_, now)
            for id_, server in self._known.items()
            if server.presence is presence
        }

    def stable_s(self, server: ServerId, *, now: float) -> float:
        """How long a server has been alive without a break, as we saw it."""
        return now - self._alive_since.get(server, now)

    def to_ask(self, raft: Raft, *, now: float) -> list[KnownServer]:
        """Whose state has to be known before the next step."""
        if raft.log.is_blank:
            wanted = set(self._alive_since) if self._may_found() else set()
        elif raft.role is Role.LEADER:
            wanted = {
                server
                for server in self._alive_since
                if server not in raft.members.servers
                or now - (raft.heard_at(server) or 0.0) > SILENT_S
            }
        else:
            wanted = set()
        return [self._known[id_] for id_ in sorted(wanted - {self._id} - set(self._standings))]

    def note(self, server: ServerId, standing: ServerStatus | None, *, now: float) -> None:
        """A server has said what state it has; None: it cannot be asked."""
        self._standings[server] = (standing, now)

    def outsiders(self, raft: Raft) -> set[ServerId]:
        """Who is alive and not to be in our group, or not yet."""
        found, is_divided = set[ServerId](), self._is_divided(raft)
        for server in self._alive_since:
            standing, is_member = self._standing(server), server in raft.members.servers
            if server == self._id:
                continue
            if standing is None:
                # What it has is not known yet.
                is_outside = not is_member
            elif kinship(raft.charter, standing.state, self._known[server].store.reads):
                is_outside = True
            else:
                # It may belong to either group.
                is_outside = is_divided and not is_member and not standing.has_state
            if is_outside:
                found.add(server)
        return found

    def _is_divided(self, raft: Raft) -> bool:
        """Whether there are servers of another group: joined by mistake, most likely.

        Those that failed count for a while. A group that is founded in place of one that is lost
        needs not wait for that.
        """
        present = set(self._alive_since)
        if not self._is_forming(raft):
            present |= {id_ for id_, at in self._failed_since.items() if self._now - at < FAILED_S}
        tags = [self._known[id_].store for id_ in present]
        return any(
            kinship(raft.charter, state_told(tag), tag.reads) is ClusterMismatch.STRANGER
            for tag in tags
        )

    def _is_forming(self, raft: Raft) -> bool:
        """Whether fewer servers than expected are members as yet."""
        return len(raft.members.voters) < max(self._expects, 1)

    def _standing(self, server: ServerId) -> ServerStatus | None:
        return self._standings.get(server, (None, 0.0))[0]

    def take_votes(self, servers: Iterable[ServerId], *, now: float) -> None:
        """Have these follow without a vote, as they go soon; who is still here later may vote."""
        self._voteless, self._voteless_until = frozenset(servers), now + VOTELESS_S

    # -- what is to be done ---------------------------------------------------------------------

    def next_step(
        self, raft: Raft, settings: AutopilotSettings, *, has_searched: bool, now: float
    ) -> Step | None:
        """What is due, if anything.

        `has_searched`: whoever we were told to join has answered, or was given up.
        """
        if raft.log.is_blank:
            if raft.leader is None and has_searched and self._may_found() and self._all_blank():
                return Bootstrap(self._founding_charter())
            return None
        if raft.role is not Role.LEADER:
            return None
        return self._next_members(raft, settings, now=now) or self._next_charter(raft, now=now)

    def _may_found(self) -> bool:
        # What we expect ourselves is not in our tags with -dev.
        alive = [
            Candidate(
                self._known[id_].name,
                id_,
                self._expects if id_ == self._id else self._known[id_].expects,
            )
            for id_ in self._alive_since
        ]
        return may_found(self._id, self._expects, alive)

    def _all_blank(self) -> bool:
        """Somebody who cannot be asked may have been in a group: then it is waited for."""
        standings = [self._standing(id_) for id_ in self._alive_since if id_ != self._id]
        return all(standing is not None and not standing.has_state for standing in standings)

    def _founding_charter(self) -> ClusterMeta:
        level = min(self._levels_of_all())
        return ClusterMeta(self._draw_group(), level) if level else ClusterMeta()

    def _levels_of_all(self) -> list[int]:
        return [
            self._reads,
            *(
                server.store.reads
                for server in self._known.values()
                if server.id != self._id and server.presence is not ServerLiveness.LEFT
            ),
        ]

    def _next_members(
        self, raft: Raft, settings: AutopilotSettings, *, now: float
    ) -> Membership | None:
        members, last_index = raft.members, raft.log.last_index
        return next_members(
            members,
            self._id,
            {
                id_: self._presence(raft, id_, now=now)
                for id_ in {**self._known, **dict.fromkeys(members.servers)}
            },
            {server: self.stable_s(server, now=now) for server in self._known},
            {server: lag_of(raft.match_of(server), last_index) for server in members.servers},
            settings,
            is_forming=self._is_forming(raft),
            outsiders=self.outsiders(raft),
            blank=self._blank(raft) if raft.charter.level else (),
            voteless=self._voteless if now < self._voteless_until else (),
        )

    def _presence(self, raft: Raft, server: ServerId, *, now: float) -> ServerLiveness:
        """What gossip says of a server; but who answers its leader has not failed."""
        known, heard_at = self._known.get(server), raft.heard_at(server)
        if known is not None and known.presence is not ServerLiveness.FAILED:
            return known.presence
        if heard_at is not None and now - heard_at < HEARD_S:
            return ServerLiveness.ALIVE
        return ServerLiveness.LEFT if known is None else known.presence

    def _blank(self, raft: Raft) -> list[ServerId]:
        """Who has said that it has no state, and has not answered as a member since."""
        return [
            id_
            for id_, (standing, said_at) in self._standings.items()
            if standing is not None
            and not standing.has_state
            and said_at > (raft.heard_at(id_) or -inf)
        ]

    def _next_charter(self, raft: Raft, *, now: float) -> ClusterMeta | None:
        strangers = self.outsiders(raft)
        reads = [self._reads] + [
            server.store.reads
            for id_, server in self._known.items()
            if id_ != self._id
            and id_ not in strangers
            and now - self._left_since.get(id_, now) < RESTART_S
        ]
        reads += [0 for server in raft.members.servers if server not in self._known]
        return next_charter(raft.charter, reads, self._draw_group())
