"""Detects that this agent has lost a node name or ID conflict (see `identity.py`).

Peers that bind the local name to a different ID, or the local ID to a different name, reply with
`Contested`. One such reply is not conclusive: just after a restart with a new ID, some peers still
have the old one. Nor is one peer's opinion: a new peer may have met a duplicate of this agent
first. The agent therefore gives way only if most of the peers that replied recently reject it.
"""

from typing import Final, NamedTuple

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Contested
from svcmesh.lib.loop.bounded_dict import BoundedDict

REPLIES_MAX: Final = 8
REPLY_VALID_S: Final = 60.0
"""The latest replies of `REPLIES_MAX` peers count, each for this long."""


class _Reply(NamedTuple):
    accepts: bool
    received_at: float


class NameConflictTracker:
    """Tracks whether another agent holds the local node name or ID.

    Invariant: `deadline_at` is set while `is_lost` is true.
    """

    def __init__(self, config: ReplicaConfig, *, name: str, node_id: NodeId) -> None:
        self.is_lost = False
        self.deadline_at: float | None = None
        """When the conflict ends unless a peer reports it again."""
        self._since_at = 0.0
        self._holder = ""
        """The reported holder of the name or ID."""
        self.reported_by = ""
        """The peer that last reported the conflict, and the one to recheck with."""
        self._replies: BoundedDict[str, _Reply] = BoundedDict(REPLIES_MAX)
        self._config, self._name, self._id = config, name, node_id

    def handle_conflict(self, message: Contested, peer: str, *, now: float) -> bool:
        """Record a peer's report that another agent holds the local node name or ID.

        Return True if this agent must now give way, because such reports have continued for
        `contest_doubt_s`, and most peers reject it. Later reports of the conflict return False.
        """
        local = self._id if message.what == "name" else self._name
        if message.holder == local:
            return False
        if self.deadline_at is None:
            self._since_at = now
        self.deadline_at = now + self._config.contest_s
        self._holder, self.reported_by = message.holder, peer
        self._replies[peer] = _Reply(accepts=False, received_at=now)
        if self.is_lost or now - self._since_at < self._config.contest_doubt_s:
            return False
        self.is_lost = self._is_rejected_by_most(now)
        return self.is_lost

    def _is_rejected_by_most(self, now: float) -> bool:
        recent = [one for one in self._replies.values() if now - one.received_at < REPLY_VALID_S]
        return sum(one.accepts for one in recent) < len(recent) / 2

    def handle_answer(self, peer: str, *, now: float) -> None:
        """Record a normal reply, which ends the conflict if this peer has reported it."""
        self._replies[peer] = _Reply(accepts=True, received_at=now)
        if self.deadline_at is not None and peer == self.reported_by:
            self.deadline_at = now

    def handle_death(self, name: str, *, now: float) -> None:
        """End the conflict if the member that failed or left was holding the local ID."""
        self._replies.pop(name, None)
        if self.deadline_at is not None and name == self._holder:
            self.deadline_at = now

    def handle_timer(self, *, now: float) -> bool:
        """End the conflict if no peer has reported it recently.

        Return True if this agent had given way, and can now use its node name and ID again.
        """
        if self.deadline_at is None or now < self.deadline_at:
            return False
        was_lost, self.is_lost = self.is_lost, False
        self.deadline_at = None
        return was_lost
