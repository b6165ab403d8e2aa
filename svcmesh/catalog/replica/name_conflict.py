"""Detects that this agent has lost a node name or ID conflict (see `identity.py`).

Peers that bind the local name to a different ID, or the local ID to a different name, reply with
`Contested`. One such reply is not conclusive: just after a restart with a new ID, some peers still
have the old one.
"""

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Contested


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
        self._config, self._name, self._id = config, name, node_id

    def handle_conflict(self, message: Contested, peer: str, *, now: float) -> bool:
        """Record a peer's report that another agent holds the local node name or ID.

        Return True if this agent must now give way, because such reports have continued for
        `contest_doubt_s`. Later reports of the same conflict return False.
        """
        local = self._id if message.what == "name" else self._name
        if message.holder == local:
            return False
        if self.deadline_at is None:
            self._since_at = now
        self.deadline_at = now + self._config.contest_s
        self._holder, self.reported_by = message.holder, peer
        if self.is_lost or now - self._since_at < self._config.contest_doubt_s:
            return False
        self.is_lost = True
        return True

    def handle_answer(self, peer: str, *, now: float) -> None:
        """End the conflict if the peer that reported it has now replied normally."""
        if self.deadline_at is not None and peer == self.reported_by:
            self.deadline_at = now

    def handle_death(self, name: str, *, now: float) -> None:
        """End the conflict if the member that failed or left was holding the local ID."""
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
