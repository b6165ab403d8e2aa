"""Bootstrap and autopilot rules that decide the next Raft membership change.

These are pure functions of the gossip and Raft state. One server bootstraps a single-server cluster
and then adds the others one at a time, first as learners.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.cluster.lan.servers import ServerLiveness
from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
from svcmesh.raft.types import SERVERS_MAX, LogIndex, Membership, ServerId


def next_cluster_meta(
    own: ClusterMeta, supported: Iterable[int], new_cluster_id: ClusterId
) -> ClusterMeta | None:
    """Return the cluster metadata that the leader should propose next, or None.

    Nothing changes unless all members support a version above the current one. Then a cluster
    without an ID first gets one, and a later call raises the version.

    Args:
        own: The current metadata.
        supported: The highest cluster version supported by each current or prospective member.
        new_cluster_id: The ID to assign if the cluster has none.
    """
    version = min(supported, default=0)
    if version <= own.version:
        return None
    if own.cluster_id:
        return replace(own, version=version)
    return replace(own, cluster_id=new_cluster_id)


class Candidate(Struct, frozen=True):
    """A live server that is considered when choosing which server bootstraps the cluster."""

    name: str
    id: ServerId
    expects: int
    """The server's `bootstrap_expect`. With 0, it waits to be added by a leader."""


class AutopilotSettings(Struct, frozen=True):
    """The autopilot settings of `/v1/operator/autopilot/configuration`."""

    cleanup_dead_servers: bool = True
    max_trailing_logs: int = 250
    min_quorum: int = 0
    server_stabilization_s: float = 10.0
    last_contact_threshold_s: float = 0.2


def should_bootstrap(own_id: ServerId, expects: int, alive: Sequence[Candidate]) -> bool:
    """Return True if this server should bootstrap the cluster.

    `expects` is its `bootstrap_expect` value. It must be positive, and at least that many live
    servers must share it. The first of them by name bootstraps, so operators can predict the first
    leader. `alive` includes this server. The caller must also check that none of the servers has
    Raft state.
    """
    if expects <= 0:
        return False
    matching = sorted((server.name, server.id) for server in alive if server.expects == expects)
    return len(matching) >= expects and matching[0][1] == own_id


def next_members(
    members: Membership,
    own_id: ServerId,
    presence: Mapping[ServerId, ServerLiveness],
    stable_s: Mapping[ServerId, float],
    lag: Mapping[ServerId, int | None],
    settings: AutopilotSettings,
    *,
    is_forming: bool,
    outsiders: Collection[ServerId] = (),
    blank: Collection[ServerId] = (),
    voteless: Collection[ServerId] = (),
) -> Membership | None:
    """Return the membership that the leader should propose next, or None for no change.

    Args:
        members: The current membership.
        own_id: The leader's ID.
        presence: Each server's gossip status. A missing server is treated as having left.
        stable_s: How long each server has been continuously alive.
        lag: How many entries each server is behind, or None if not yet known.
        settings: The autopilot settings.
        is_forming: Whether there are fewer voters than expected, which skips stabilization.
        outsiders: Servers that must not be added.
        blank: Servers that have no Raft state.
        voteless: Servers that must not be voters.
    """
    voters, learners = set(members.voters), set(members.learners)
    for server in members.servers:
        if presence.get(server, ServerLiveness.LEFT) is ServerLiveness.LEFT and server != own_id:
            # The server left gracefully or was removed by an operator.
            return Membership.of(voters - {server}, learners - {server})
    dead = _removable(members, presence, settings)
    if dead is not None:
        return Membership.of(voters - {dead}, learners - {dead})
    for server in sorted(voters.intersection({*blank, *voteless}) - {own_id}):
        # A voter without state has lost the entries it acknowledged, so it restarts as a learner.
        return Membership.of(voters - {server}, learners | {server})
    for server in sorted(learners.intersection(outsiders)):
        return Membership.of(voters, learners - {server})
    for server in sorted(learners.difference(voteless)):
        behind = lag.get(server)
        is_alive = presence.get(server) is ServerLiveness.ALIVE
        is_stable = is_forming or stable_s.get(server, 0.0) >= settings.server_stabilization_s
        is_close = behind is not None and behind <= settings.max_trailing_logs
        if is_alive and is_stable and is_close:
            return Membership.of(voters | {server}, learners - {server})
    for server, status in sorted(presence.items()):
        is_new = server not in members.servers and server not in outsiders
        if status is ServerLiveness.ALIVE and is_new and len(members.servers) < SERVERS_MAX:
            return Membership.of(voters, learners | {server})
    return None


def _removable(
    members: Membership, presence: Mapping[ServerId, ServerLiveness], settings: AutopilotSettings
) -> ServerId | None:
    """Return a failed server that autopilot can safely remove, or None.

    A voter is removed only if fewer than `len(voters) // 2` voters have failed and at least
    `min_quorum` voters remain.
    """
    dead = [s for s in members.servers if presence.get(s) is ServerLiveness.FAILED]
    if not dead or not settings.cleanup_dead_servers:
        return None
    dead_voters = [server for server in dead if server in members.voters]
    if len(dead_voters) < len(dead):
        return next(server for server in dead if server in members.learners)
    if len(dead_voters) >= len(members.voters) // 2:
        # As in Consul, a three-server cluster keeps a failed server and waits for it.
        return None
    if len(members.voters) - 1 < settings.min_quorum:
        return None
    return dead_voters[0]


def lag_of(match: LogIndex | None, last_index: LogIndex) -> int | None:
    """Return how many log entries a follower lags, given its Raft match index.

    Return None if the follower has not acknowledged any entry yet.
    """
    return max(0, last_index - match) if match else None
