"""The state machine that decides when the local catalog has synced with its peers. No I/O.

| state           | lasts until                                                              |
|-----------------|--------------------------------------------------------------------------|
| not ready       | the agent has all of a peer's records, or nothing new arrives for a time |
| ready           | a peer appears after a period without any, since it may have new records |
| ready and alone | a peer appears                                                           |
| shut out        | the conflict over the local node name or ID ends                         |

Agents that start together must not wait for each other, so each reports its sync phase. Agreement
with peers that are not ready is enough once all peers have been compared, including those known
before the restart, or once no new data arrives.
"""

from collections.abc import Callable, Iterable, Sequence
from math import inf
from random import Random

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import SyncPhase


class SyncState:
    """Tracks whether the local catalog has synced with peers and whether any is reachable."""

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        peers: Callable[[], Sequence[str]],
        expects_peers: bool,
        known: Iterable[str],
        now: float,
    ) -> None:
        """Start in the ready state, unless peers are expected.

        Args:
            config: The timeouts.
            peers: Returns the names of the alive peers.
            expects_peers: Whether there is a cluster to sync with.
            known: Names of the peers known before the last restart.
            now: Monotonic seconds.
        """
        self.is_ready = not expects_peers
        self.is_alone = False
        """Whether peers are expected but none has been heard from recently."""
        self._config, self._peers, self._expects_peers = config, peers, expects_peers
        self._has_served = self.is_ready
        self._has_peers = False
        self.heard_at = self._progress_at = now
        self._is_shut_out = False
        self._silence_check_at = inf
        """When to check whether all peers have gone silent."""
        self._missing = set(known)
        """Peers known before the restart that gossip has not found yet."""
        self._awaits_former_peers = bool(self._missing)
        self._compared: set[str] = set()
        """Peers that are not ready themselves and have no records that are missing locally."""
        self._compared_at = now
        """When the first of those comparisons finished."""

    @property
    def phase(self) -> SyncPhase:
        """The sync phase that this agent reports to its peers."""
        if self.is_ready:
            return SyncPhase.READY
        return SyncPhase.MEETING if self._has_served else SyncPhase.STARTING

    @property
    def is_partial(self) -> bool:
        """Whether no peer is reachable, and none known before the restart was synced with."""
        return self.is_alone and self._awaits_former_peers

    @property
    def is_syncing(self) -> bool:
        """Whether the agent is still syncing and should run anti-entropy rounds back to back."""
        return not (self.is_ready or self._is_shut_out)

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due."""
        if self.is_ready or self._is_shut_out:
            return self._silence_check_at
        config = self._config
        if self._compared:
            patience_s = config.meeting_settled_s if self._has_served else config.start_settled_s
            return min(self._progress_at + patience_s, self._compared_at + config.silent_s)
        return self._progress_at + (config.meeting_s if self._has_served else config.silent_s)

    def shut_out(self) -> None:
        """Become not ready, because another agent holds the local node name or ID."""
        self._is_shut_out, self.is_ready, self.is_alone = True, False, False
        self._silence_check_at = inf

    def let_in(self, *, now: float) -> None:
        """Resume syncing after a node name or ID conflict has ended."""
        self._is_shut_out, self._progress_at = False, now
        self._compared.clear()

    def adopt(self) -> None:
        """Become ready as an established cluster member. Used by the simulator."""
        self._has_peers = self._expects_peers = True
        self._become_ready()

    def expect_no_peers(self, *, any_more: bool = False) -> None:
        """Mark the catalog as ready without a sync, because no peers are expected.

        If a peer is in contact, this has no effect unless `any_more` is set. The catalog stays not
        ready while another agent holds the local node name or ID.
        """
        if any_more or not self._has_peers:
            self._has_peers = self._expects_peers = self.is_alone = False
            self._become_ready()

    def meet(self, peer: str, *, now: float) -> None:
        """Record that gossip has discovered a peer."""
        self._missing.discard(peer)
        self.note_contact(now=now)
        self.note_progress(now=now)

    def note_contact(self, *, now: float) -> bool:
        """Record contact with a peer, and return whether that starts a new sync.

        It does if the agent had no peers until now. The agent is then not ready until it has
        synced.
        """
        self.heard_at = now
        if self._has_peers:
            return False
        self._has_peers = self._expects_peers = True
        self.is_ready = self.is_alone = False
        self._progress_at = now
        self._compared.clear()
        return True

    def note_progress(self, *, now: float) -> None:
        """Record that new data arrived, which extends the wait for more."""
        self._progress_at = now

    def note_phase(self, phase: SyncPhase) -> None:
        """Handle a peer's sync phase, which may end the wait for that peer's records.

        An agent that has served requests before becomes ready if the peer has only just started.
        """
        if phase is SyncPhase.STARTING and self._has_served:
            self._become_ready()

    def note_agreement(self, peer: str, phase: SyncPhase, *, now: float) -> None:
        """Record that this agent has all of the peer's records, which may complete the sync."""
        if self.is_ready:
            return
        if not self._compared:
            self._compared_at = now
        self._compared.add(peer)
        has_asked_all = not self._missing and self._compared.issuperset(self._peers())
        if phase is SyncPhase.READY or has_asked_all:
            self._become_ready()

    def next_peer(self, rng: Random) -> str | None:
        """Return a random peer not yet compared during this sync, or None if any peer will do."""
        if not self._compared:
            return None
        others = [peer for peer in self._peers() if peer not in self._compared]
        return rng.choice(others) if others else None

    def handle_timer(self, *, now: float) -> None:
        """At the deadline, become ready and check for isolation. Calling early is harmless."""
        if now < self.deadline_at:
            return
        if self.is_ready:
            is_silent = now >= self.heard_at + self._config.silent_s
        else:
            # No contact since the last new data or new peer.
            is_silent = self.heard_at <= self._progress_at
        if is_silent:
            self._has_peers, self.is_alone = False, self._expects_peers
        self._become_ready()

    def _become_ready(self) -> None:
        if self._is_shut_out:
            return
        self.is_ready = self._has_served = True
        self._awaits_former_peers &= self.is_alone
        self._silence_check_at = self.heard_at + self._config.silent_s if self._has_peers else inf
        self._compared.clear()
