"""Logs gossip events for operators: membership changes, name conflicts, stalls and partitions."""

from logging import Logger
from typing import Final

from gossip.serf.events import (
    Event,
    Member,
    MemberFailed,
    MemberJoined,
    MemberLeft,
    MemberReaped,
    MemberUpdated,
    PeerFound,
)
from gossip.swim.effects import NameConflict, ReachChanged, StallNoticed
from gossip.types import Address
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.suspicion_text import verdict
from svcmesh.cluster.common.tags import OLDEST_SUPPORTED_RELEASE, is_too_old
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor

CONFLICT_LOG_S: Final = 60.0
"""A name conflict is logged once in this time; gossip repeats it every few seconds."""

STALL_LOG_S: Final = 10.0
"""At most one line about stalls in this time; `svcmesh info` counts all of them."""

TOO_OLD_LOG_S: Final = 3600.0
"""A member of an unsupported release is logged at most once in this time."""

LOST_S_MIN: Final = 1.0
"""Faster reconnects are not logged, because a starting agent dials all its known peers."""


class PoolLog:
    """Logs one gossip pool's events. `role` is the noun used for its members in log lines."""

    def __init__(self, logger: Logger, *, role: str, own_name: str) -> None:
        self._logger, self._role, self._own_name = logger, role, own_name
        self._conflicts, self._stalls = (
            RepeatSuppressor(CONFLICT_LOG_S),
            RepeatSuppressor(STALL_LOG_S),
        )
        self._too_old = RepeatSuppressor(TOO_OLD_LOG_S)
        self._is_cut_off = False

    def note(self, event: Event, pool: GossipPool, *, now: float) -> None:
        """Log `event` if it matters to operators. May be called while `pool` is starting."""
        match event:
            case MemberJoined(member):
                self._log_member("joined", member)
                self._check_release(member, now=now)
            case MemberUpdated(member):
                self._check_release(member, now=now)
            case MemberFailed(member, is_copied=False):
                self._log_member("failed", member, f", {verdict(pool.gossip, member.name)}")
            case MemberLeft(member):
                self._log_member("left", member)
            case MemberReaped(member):
                self._log_member("reaped", member)
            case PeerFound(peer, lost_s) if lost_s >= LOST_S_MIN:
                self._logger.info(
                    "reconnected to %s: %s %s after %.0f s", self._role, *peer, lost_s
                )
            case NameConflict():
                self._log_conflict(event, now=now)
            case ReachChanged():
                self._log_reach(event)
            case StallNoticed(stalled_s) if self._stalls.is_due(now=now):
                self._logger.warning(
                    "this process did not run for %.2f s: no member is suspected because of the "
                    "stall (health score %d)",
                    stalled_s,
                    pool.gossip.stats()["health_score"],
                )
            case _:
                return

    def _log_member(self, what: str, member: Member, more: str = "") -> None:
        host = member.address.host
        self._logger.info("%s %s: %s %s%s", self._role, what, member.name, host, more)

    def _log_reach(self, reach: ReachChanged) -> None:
        if not reach.silent:
            self._logger.info("lookups no longer prefer the hosts that this agent had reached")
        elif not self._is_cut_off:
            self._logger.warning(
                "this agent is cut off from most other agents, so lookups prefer the instances on "
                "the hosts that it reaches (on a server, only if that lasts), unless "
                "omit_suspected_nodes is off: "
                "reached=%d silent=%d",
                len(reach.reached) - 1,
                len(reach.silent),
            )
        self._is_cut_off = bool(reach.silent)

    def _check_release(self, member: Member, *, now: float) -> None:
        version = member.tags.get("svcmesh", "")
        if is_too_old(version) and self._too_old.is_due(member.name, now=now):
            self._logger.warning(
                "%s %s runs svcmesh %s, which does not work with this release: upgrade it to %s "
                "first",
                self._role,
                member.name,
                version,
                OLDEST_SUPPORTED_RELEASE,
            )

    def _log_conflict(self, conflict: NameConflict, *, now: float) -> None:
        if not self._conflicts.is_due(conflict.name, now=now):
            return
        claimant = Address.from_packed(conflict.claimant.addr, conflict.claimant.port)
        if conflict.name == self._own_name:
            self._logger.error(
                "another agent at %s uses this node's name %s", claimant, conflict.name
            )
        else:
            self._logger.warning(
                "name conflict: %s is at %s, also claimed from %s",
                conflict.name,
                conflict.holder,
                claimant,
            )
