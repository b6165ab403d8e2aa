"""Logs Raft leader and membership changes, identifying servers by node name."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.failure_streak import FailureStreak
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.effects import ClusterMismatchDetected, RoleChanged
from svcmesh.raft.types import Membership, ServerId

logger = logging.getLogger("raft")

MISMATCH_LOG_INTERVAL_S: Final = 60.0
"""Minimum interval between warnings about the same server from a different cluster."""


class ClusterLogger:
    """Logs leader changes, membership changes, and messages dropped for a cluster ID mismatch."""

    def __init__(
        self, own_id: ServerId, members: Membership, name_of: Callable[[ServerId], str]
    ) -> None:
        """Start from the current `members`. `name_of` may return the ID if the name is unknown."""
        self._id, self._members, self._name_of = own_id, members, name_of
        self._leader: ServerId | None = None
        self._leaderless: FailureStreak | None = None
        """Set from the loss of the leader until there is a new one or a warning was logged."""
        self._mismatch_suppressor = RepeatSuppressor(MISMATCH_LOG_INTERVAL_S)

    def log_role_change(self, change: RoleChanged) -> None:
        """Log the new leader, or the loss of the leader, if it changed."""
        if change.leader == self._leader:
            return
        self._leader = change.leader
        self._leaderless = FailureStreak() if change.leader is None else None
        if change.leader is None:
            logger.info("no cluster leader, KV and lock requests must wait: term=%d", change.term)
        elif change.leader == self._id:
            logger.info("this server is now the leader: term=%d", change.term)
        else:
            logger.info("%s is now the leader: term=%d", self._name_of(change.leader), change.term)

    def warn_if_leaderless(self, *, now: float) -> None:
        """Warn once if the leader has been missing for longer than an election takes."""
        if self._leaderless and self._leaderless.record(now=now):
            self._leaderless = None
            logger.warning("no cluster leader has been elected: run `svcmesh doctor` for the cause")

    def log_mismatch(self, event: ClusterMismatchDetected, own: ClusterMeta, *, now: float) -> None:
        """Log a rate-limited warning that a message from a different cluster was dropped."""
        if not self._mismatch_suppressor.is_due(event.sender, now=now):
            return
        logger.warning(
            "dropping messages from %.60s: it is in a different Raft cluster: local=%s remote=%s",
            self._name_of(event.sender),
            own.cluster_id or "(no ID)",
            event.header.cluster_id if event.header else "(no ID)",
        )

    def describe_outage_impact(self) -> str:
        """Describe whether the other voters can form a quorum while this server is suspended."""
        others = len([server for server in self._members.voters if server != self._id])
        quorum = self._members.quorum
        if others < quorum:
            return "keys, sessions and locks are unavailable until then: quorum needs this server"
        return f"keys, sessions and locks need {quorum} of the {others} other voters until then"

    def log_membership(self, members: Membership) -> None:
        """Log the servers that a new membership adds, promotes, demotes or removes."""
        before, self._members = self._members, members
        changes = [
            (_new(members.learners, before.learners), "is a non-voter until it catches up"),
            (_new(members.voters, before.voters), "is now a voter"),
            (_new(before.servers, members.servers), "was removed from the Raft cluster"),
        ]
        descriptions = [
            f"{self._name_of(server)} {change}" for servers, change in changes for server in servers
        ]
        if descriptions:
            voters = ",".join(sorted(self._name_of(server) for server in members.voters))
            logger.info("%s: voters=%s", "; ".join(descriptions), voters)


def _new(servers: Iterable[ServerId], before: Iterable[ServerId]) -> list[ServerId]:
    return [server for server in servers if server not in before]
