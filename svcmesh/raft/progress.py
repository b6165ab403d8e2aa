"""The leader's replication progress and flow control for one follower, as in etcd.

| state | sends | ends when |
| --- | --- | --- |
| PROBE | one append, then waits for a reply | an append is accepted, or a snapshot is needed |
| REPLICATE | up to `inflight_max` pipelined appends | an append is rejected |
| SNAPSHOT | no appends | the snapshot transfer succeeds or fails |
"""

from enum import Enum
from math import inf

from svcmesh.raft.types import LogIndex


class Flow(Enum):
    """The flow control state for replication to one follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The leader's replication state for one follower. Invariant: `match < next`."""

    def __init__(self, *, next_index: LogIndex, now: float) -> None:
        self.match = LogIndex(0)
        """The highest index that the follower is known to have persisted."""
        self.next = next_index
        """The index of the next entry to send."""
        self.flow = Flow.PROBE
        self.last_contact_at = now
        """When the follower last replied in this term. Initially, when tracking started."""
        self.acked_sent_at = -inf
        """The send time of the latest heartbeat that the follower acknowledged."""
        self.acked_round = 0
        self.commit_sent = LogIndex(0)
        """The highest index that any message has allowed the follower to commit."""
        self.commit_sent_at = -inf
        """When `commit_sent` last advanced."""
        self._is_waiting = False
        self._inflight = 0

    def may_send(self, inflight_max: int) -> bool:
        """Return True if flow control allows another append request now."""
        if self.flow is Flow.PROBE:
            return not self._is_waiting
        return self.flow is Flow.REPLICATE and self._inflight < inflight_max

    def record_sent(self, last_index: LogIndex, *, has_entries: bool) -> None:
        """Record that an append request ending at `last_index` was sent."""
        if self.flow is Flow.PROBE:
            self._is_waiting = True
        elif has_entries:
            self._inflight += 1
            self.next = LogIndex(last_index + 1)

    def record_commit_sent(self, commit: LogIndex, *, now: float) -> None:
        """Record that a message was sent that lets the follower commit up to `commit`."""
        if commit > self.commit_sent:
            self.commit_sent, self.commit_sent_at = commit, now

    def record_accepted(self, index: LogIndex) -> bool:
        """Record that the follower has the log up to `index`. Return True if `match` advanced."""
        self._inflight = max(0, self._inflight - 1)
        has_advanced = index > self.match
        self.match = max(self.match, index)
        self.next = max(self.next, LogIndex(self.match + 1))
        if self.flow is Flow.PROBE or (self.flow is Flow.SNAPSHOT and has_advanced):
            self._enter(Flow.REPLICATE)
        return has_advanced

    def record_rejected(self, prev_index: LogIndex, next_index: LogIndex) -> bool:
        """Go back to probing a follower after it rejected the append that followed `prev_index`.

        Return False, changing nothing, if a snapshot is being sent or the rejection is for an
        earlier probe.
        """
        if self.flow is Flow.SNAPSHOT:
            return False
        if prev_index <= self.match:
            # The follower lost acknowledged entries, for example because its VM was restored. If
            # the reply is merely stale, the next reply corrects `match`.
            self.match = LogIndex(0)
        elif self.flow is Flow.PROBE and prev_index != self.next - 1:
            return False
        self.next = max(LogIndex(self.match + 1), min(next_index, LogIndex(prev_index)))
        self._enter(Flow.PROBE)
        return True

    def record_heartbeat_reply(self) -> None:
        """Allow one more append after a heartbeat reply, in case an earlier append was lost."""
        self._is_waiting = False
        self._inflight = max(0, self._inflight - 1)

    def record_snapshot_started(self) -> None:
        """Pause appends while a snapshot is being sent."""
        self._enter(Flow.SNAPSHOT)

    def record_snapshot_finished(self, index: LogIndex, *, is_ok: bool) -> None:
        """Resume probing after a snapshot transfer, starting after `index` if it succeeded."""
        if self.flow is not Flow.SNAPSHOT:
            return
        if is_ok:
            self.next = max(self.next, LogIndex(index + 1))
        self._enter(Flow.PROBE)
        # Wait for a heartbeat reply, or each write would retry a follower that is down.
        self._is_waiting = not is_ok

    def _enter(self, flow: Flow) -> None:
        self.flow = flow
        self._is_waiting, self._inflight = False, 0
        if flow is Flow.REPLICATE:
            self.next = LogIndex(self.match + 1)
