"""The loser's side of a contest for our name or node id (who holds what: `identity.py`).

Peers that bind our name to another id, or our id to another name, say so whenever we talk to them.
One such word is no loss: right after a restart under a new id some peers have not heard of it yet.
"""

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Contested


class NameConflictTracker:
    """Whether our identity is somebody else's. Invariant: when lost, `deadline_at` is set."""

    def __init__(self, config: ReplicaConfig, *, name: str, node_id: NodeId) -> None:
        self.is_lost = False
        self.deadline_at: float | None = None
        """When it is over unless somebody contests it again."""
        self._since_at = 0.0
        self._holder = ""
        """Who is said to hold our name or id."""
        self.said_by = ""
        """The peer that has said so last, who is the one to ask."""
        self._config, self._name, self._id = config, name, node_id

    def hear(self, message: Contested, peer: str, *, now: float) -> bool:
        """A peer contests our identity; whether it is lost by this."""
        ours = self._id if message.what == "name" else self._name
        if message.holder == ours:
            return False
        if self.deadline_at is None:
            self._since_at = now
        self.deadline_at = now + self._config.contest_s
        self._holder, self.said_by = message.holder, peer
        if self.is_lost or now - self._since_at < self._config.contest_doubt_s:
            return False
        self.is_lost = True
        return True

    def handle_answer(self, peer: str, *, now: float) -> None:
        """A peer has compared itself with us: it takes us for who we are."""
        if self.deadline_at is not None and peer == self.said_by:
            self.deadline_at = now

    def handle_death(self, name: str, *, now: float) -> None:
        """A member is dead or gone. If it had our id, that is ours as soon as all have noticed."""
        if self.deadline_at is not None and name == self._holder:
            self.deadline_at = now

    def handle_timer(self, *, now: float) -> bool:
        """Advance to `now`; whether a lost identity is ours again."""
        if self.deadline_at is None or now < self.deadline_at:
            return False
        was_lost, self.is_lost = self.is_lost, False
        self.deadline_at = None
        return was_lost
