"""What a server's Raft does and how long that takes, under the names that Consul's metrics have."""

from collections import Counter, deque
from collections.abc import Callable

from svcmesh.raft.effects import Role
from svcmesh.raft.types import LogIndex

Sample = Callable[[str, float], None]
"""Takes a metric's name, and milliseconds."""


class RaftMetrics:
    """One server's, since its start. `now` is monotonic seconds."""

    def __init__(self, sample: Sample) -> None:
        self.counters = Counter[str]()
        """Commands that went into the log as ours, and how often each role was taken."""
        self.sample = sample
        self._role: Role | None = None
        self._proposed = deque[tuple[LogIndex, float]]()
        """The end of each batch that is not committed yet, and when it was proposed."""

    def note_role(self, role: Role) -> None:
        """This is our role; perhaps it was before."""
        if role is not self._role:
            self._role = role
            self.counters[f"state_{role}"] += 1
            self._proposed.clear()

    def note_proposed(self, count: int, *, through: LogIndex, now: float) -> None:
        """So many commands went into the log, up to an index."""
        self.counters["apply"] += count
        self._proposed.append((through, now))

    def note_committed(self, through: LogIndex, *, now: float) -> None:
        """A majority has the log up to an index."""
        while self._proposed and self._proposed[0][0] <= through:
            self.sample("raft.commitTime", (now - self._proposed.popleft()[1]) * 1000)

    def note_saved(self, took_s: float) -> None:
        """The disk has taken a part of the log."""
        is_leader = self._role is Role.LEADER
        what = "leader.dispatchLog" if is_leader else "rpc.appendEntries.storeLogs"
        self.sample(f"raft.{what}", took_s * 1000)

    def note_contact(self, silent_s: float) -> None:
        """As the leader: so long ago the follower answered that has been silent for longest."""
        self.sample("raft.leader.lastContact", silent_s * 1000)
