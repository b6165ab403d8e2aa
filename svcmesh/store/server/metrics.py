"""Raft counters and latency samples, reported under Consul's metric names."""

from collections import Counter, deque
from collections.abc import Callable

from svcmesh.raft.effects import Role
from svcmesh.raft.types import LogIndex

Sample = Callable[[str, float], None]
"""Records a sample, given the metric name and a duration in milliseconds."""


class RaftMetrics:
    """One server's Raft metrics since it started. `now` is monotonic seconds."""

    def __init__(self, sample: Sample) -> None:
        self.counters = Counter[str]()
        """The number of commands this server proposed, and of its transitions into each role."""
        self.sample = sample
        self._role: Role | None = None
        self._proposed = deque[tuple[LogIndex, float]]()
        """The last index and proposal time of each uncommitted batch."""

    def record_role(self, role: Role) -> None:
        """Count a transition into `role`, unless the role is unchanged."""
        if role is not self._role:
            self._role = role
            self.counters[f"state_{role}"] += 1
            self._proposed.clear()

    def record_proposed(self, count: int, *, through: LogIndex, now: float) -> None:
        """Record that a batch of `count` commands ending at index `through` was appended."""
        self.counters["apply"] += count
        self._proposed.append((through, now))

    def record_committed(self, through: LogIndex, *, now: float) -> None:
        """Sample `raft.commitTime` for each batch committed up to index `through`."""
        while self._proposed and self._proposed[0][0] <= through:
            self.sample("raft.commitTime", (now - self._proposed.popleft()[1]) * 1000)

    def record_saved(self, took_s: float) -> None:
        """Sample the duration of a log write, under the leader's or the follower's metric."""
        is_leader = self._role is Role.LEADER
        metric = "leader.dispatchLog" if is_leader else "rpc.appendEntries.storeLogs"
        self.sample(f"raft.{metric}", took_s * 1000)

    def record_last_contact(self, silent_s: float) -> None:
        """Sample `raft.leader.lastContact`, the longest time since any voter's last reply."""
        self.sample("raft.leader.lastContact", silent_s * 1000)
