"""Sans-I/O logic that decides a server's next bootstrap or membership step.

The driver supplies gossip state (`update_servers`), fetches the requested statuses
(`servers_to_probe`, `record_status`), and carries out `next_step`. The rules are in
`membership_rules.py`.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
from svcmesh.raft.effects import Role
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.cluster_mismatch import (
    ClusterMismatch,
    cluster_meta_from_tag,
    find_mismatch,
)
from svcmesh.store.server.membership_rules import (
    AutopilotSettings,
    Candidate,
    lag_of,
    next_cluster_meta,
    next_members,
    should_bootstrap,
)
from svcmesh.store.server.status import ServerStatus
from svcmesh.store.state.cluster_version import LATEST

SILENT_S: Final = 0.5
"""A member that has not replied to the leader for this long is probed for lost state."""
PROMOTION_CONTACT_S: Final = 0.5
"""A server is promoted only if it has replied to the leader within this time.

Gossip lists a dead host as alive for seconds. As a voter, it would raise the size of the quorum.
"""
RECENT_CONTACT_S: Final = 5.0
"""A member that replied to the leader this recently is alive, even if gossip says it failed."""
STATUS_TTL_S: Final = 1.0
"""How long a server's status response is cached."""
VOTELESS_S: Final = 60.0
"""How long a server demoted ahead of its removal stays a non-voter."""
FAILED_S: Final = 60.0
"""How long a failed server from a different cluster still counts as present."""
RESTART_S: Final = 30.0
"""How long a server that left still holds back the cluster version, in case it is restarting."""


class Bootstrap(Struct, frozen=True):
    """The step of bootstrapping a new Raft cluster with the given metadata."""

    cluster_meta: ClusterMeta


Step = Bootstrap | Membership | ClusterMeta


class MembershipReconciler:
    """Decides bootstrap, membership and cluster version changes. `now` is monotonic seconds."""

    def __init__(
        self,
        own_id: ServerId,
        *,
        expects: int,
        new_cluster_id: Callable[[], ClusterId],
        version_max: int = LATEST,
        departed: Container[str],
    ) -> None:
        """Create the reconciler. `expects` is `bootstrap_expect`; 0 waits to be added.

        `departed` has the IDs of servers that left on purpose. Any other Raft member that gossip no
        longer lists counts as failed, so only autopilot's limits decide whether it is removed.
        """
        self._departed = departed
        self._id, self._expects, self._new_cluster_id, self._version_max = (
            own_id,
            expects,
            new_cluster_id,
            version_max,
        )
        self._now = 0.0
        """The time of the last `update_servers` call."""
        self._known: dict[ServerId, KnownServer] = {}
        self._alive_since: dict[ServerId, float] = {}
        self._failed_since: dict[ServerId, float] = {}
        self._left_since: dict[ServerId, float] = {}
        self._statuses: dict[ServerId, tuple[ServerStatus | None, float]] = {}
        self._voteless: frozenset[ServerId] = frozenset()
        self._voteless_until = 0.0

    # -- state ----------------------------------------------------------------------------------

    def update_servers(self, servers: Iterable[KnownServer], *, now: float) -> None:
        """Record the current gossip state of all servers, including this one."""
        self._now, self._known = now, {ServerId(server.id): server for server in servers}
        self._alive_since = self._since(ServerLiveness.ALIVE, self._alive_since, now)
        self._failed_since = self._since(ServerLiveness.FAILED, self._failed_since, now)
        self._left_since = self._since(ServerLiveness.LEFT, self._left_since, now)
        self._statuses = {
            id_: (status, at)
            for id_, (status, at) in self._statuses.items()
            if id_ in self._known and now - at < STATUS_TTL_S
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
        """Return how many seconds `server` has been continuously seen alive in gossip."""
        return now - self._alive_since.get(server, now)

    def servers_to_probe(self, raft: Raft, *, now: float) -> list[KnownServer]:
        """Return the servers whose Raft status must be fetched before the next step."""
        if raft.log.is_blank:
            wanted = set(self._alive_since) if self._should_bootstrap() else set()
        elif raft.role is Role.LEADER:
            wanted = {
                server
                for server in self._alive_since
                if server not in raft.members.servers
                or now - (raft.last_contact_at(server) or 0.0) > SILENT_S
            }
        else:
            wanted = set()
        return [self._known[id_] for id_ in sorted(wanted - {self._id} - set(self._statuses))]

    def record_status(self, server: ServerId, status: ServerStatus | None, *, now: float) -> None:
        """Cache a server's Raft status. None means that the request failed."""
        self._statuses[server] = (status, now)

    def outsiders(self, raft: Raft) -> set[ServerId]:
        """Return the live servers that the leader must not add to the Raft cluster for now.

        These belong to a different cluster, run too old a release, or are non-members that have not
        reported their Raft status yet. While a competing cluster is present (see `_is_divided`),
        non-members without Raft state are included too.
        """
        excluded, is_divided = set[ServerId](), self._is_divided(raft)
        for server in self._alive_since:
            status, is_member = self._status(server), server in raft.members.servers
            if server == self._id:
                continue
            if status is None:
                # The server's Raft state is not known yet.
                is_outside = not is_member
            elif find_mismatch(
                raft.cluster_meta, status.state, self._known[server].store.version_max
            ):
                is_outside = True
            else:
                # With two clusters present, a server without state could be meant for either.
                is_outside = is_divided and not is_member and not status.has_state
            if is_outside:
                excluded.add(server)
        return excluded

    def _is_divided(self, raft: Raft) -> bool:
        """Return True if gossip shows an unrelated cluster, or a cluster recovered from this one.

        A failed server of such a cluster counts as present for `FAILED_S` seconds. While this
        cluster is still forming, failed servers are ignored, so that a replacement for a lost
        cluster does not have to wait.
        """
        present = set(self._alive_since)
        if not self._is_forming(raft):
            present |= {id_ for id_, at in self._failed_since.items() if self._now - at < FAILED_S}
        tags = [self._known[id_].store for id_ in present]
        return any(
            find_mismatch(raft.cluster_meta, cluster_meta_from_tag(tag), tag.version_max)
            in (ClusterMismatch.UNRELATED, ClusterMismatch.SUCCESSOR)
            for tag in tags
        )

    def _is_forming(self, raft: Raft) -> bool:
        """Return True if the cluster has fewer voters than `bootstrap_expect`."""
        return len(raft.members.voters) < max(self._expects, 1)

    def _status(self, server: ServerId) -> ServerStatus | None:
        return self._statuses.get(server, (None, 0.0))[0]

    def demote(self, servers: Iterable[ServerId], *, now: float) -> None:
        """Make `servers` non-voters for up to `VOTELESS_S` seconds, ahead of their removal."""
        self._voteless, self._voteless_until = frozenset(servers), now + VOTELESS_S

    # -- decisions ------------------------------------------------------------------------------

    def next_step(
        self, raft: Raft, settings: AutopilotSettings, *, may_bootstrap: bool, now: float
    ) -> Step | None:
        """Return the next bootstrap, membership or metadata change, or None.

        `may_bootstrap` is True once the search for an existing cluster has ended.
        """
        if raft.log.is_blank:
            if (
                raft.leader is None
                and may_bootstrap
                and self._should_bootstrap()
                and self._all_blank()
            ):
                return Bootstrap(self._initial_cluster_meta())
            return None
        if raft.role is not Role.LEADER:
            return None
        return self._next_members(raft, settings, now=now) or self._next_cluster_meta(raft, now=now)

    def _should_bootstrap(self) -> bool:
        # With `-dev`, this server's own `bootstrap_expect` is not in its gossip tags.
        alive = [
            Candidate(
                self._known[id_].name,
                id_,
                self._expects if id_ == self._id else self._known[id_].expects,
            )
            for id_ in self._alive_since
        ]
        return should_bootstrap(self._id, self._expects, alive)

    def _all_blank(self) -> bool:
        """Return True if every other live server has confirmed that it has no Raft state."""
        statuses = [self._status(id_) for id_ in self._alive_since if id_ != self._id]
        return all(status is not None and not status.has_state for status in statuses)

    def _initial_cluster_meta(self) -> ClusterMeta:
        version = min(self._levels_of_all())
        return ClusterMeta(self._new_cluster_id(), version) if version else ClusterMeta()

    def _levels_of_all(self) -> list[int]:
        return [
            self._version_max,
            *(
                server.store.version_max
                for server in self._known.values()
                if server.id != self._id and server.presence is not ServerLiveness.LEFT
            ),
        ]

    def _next_members(
        self, raft: Raft, settings: AutopilotSettings, *, now: float
    ) -> Membership | None:
        members = raft.members
        return next_members(
            members,
            self._id,
            {
                id_: self._presence(raft, id_, now=now)
                for id_ in {**self._known, **dict.fromkeys(members.servers)}
            },
            {server: self.stable_s(server, now=now) for server in self._known},
            {server: _lag(raft, server, now=now) for server in members.servers},
            settings,
            is_forming=self._is_forming(raft),
            outsiders=self.outsiders(raft),
            blank=self._blank(raft) if raft.cluster_meta.version else (),
            voteless=self._voteless if now < self._voteless_until else (),
        )

    def _presence(self, raft: Raft, server: ServerId, *, now: float) -> ServerLiveness:
        """Return a server's gossip status, or alive if it recently replied to the leader.

        The override applies only to servers that gossip reports as failed or does not know.
        """
        known, last_contact_at = self._known.get(server), raft.last_contact_at(server)
        if known is not None and known.presence is not ServerLiveness.FAILED:
            return known.presence
        if last_contact_at is not None and now - last_contact_at < RECENT_CONTACT_S:
            return ServerLiveness.ALIVE
        has_left = known is None and server in self._departed
        return ServerLiveness.LEFT if has_left else ServerLiveness.FAILED

    def _blank(self, raft: Raft) -> list[ServerId]:
        """Return the servers that reported no Raft state and have not replied to Raft since."""
        return [
            id_
            for id_, (status, reported_at) in self._statuses.items()
            if status is not None
            and not status.has_state
            and reported_at > (raft.last_contact_at(id_) or -inf)
        ]

    def _next_cluster_meta(self, raft: Raft, *, now: float) -> ClusterMeta | None:
        excluded = self.outsiders(raft)
        supported = [self._version_max] + [
            server.store.version_max
            for id_, server in self._known.items()
            if id_ != self._id
            and id_ not in excluded
            and now - self._left_since.get(id_, now) < RESTART_S
        ]
        supported += [0 for server in raft.members.servers if server not in self._known]
        return next_cluster_meta(raft.cluster_meta, supported, self._new_cluster_id())


def _lag(raft: Raft, server: ServerId, *, now: float) -> int | None:
    """Return how many entries `server` is behind, or None if it is not replying."""
    last_contact_at = raft.last_contact_at(server)
    if last_contact_at is None or now - last_contact_at > PROMOTION_CONTACT_S:
        return None
    return lag_of(raft.match_of(server), raft.log.last_index)
