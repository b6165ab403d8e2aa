"""State machine that decides which store is authoritative for an agent in coexistence mode.

Its inputs are the state saved on disk, gossip, and responses from the svcmesh servers. Only the
servers can confirm a state, because it is in their Raft log. A conflicting state in gossip pauses
writes until the servers respond. This module does no I/O; `now` is monotonic seconds.

| Last confirmed state | Since then | KV requests |
| --- | --- | --- |
| Consul is active | no conflicting gossip | are forwarded to Consul |
| | a member reports another state | are paused, and fail after a timeout |
| requests are paused | the servers confirm it | are paused |
| | the servers do not respond | fail after a timeout |
| svcmesh is active | the servers confirmed it in this run | are served by svcmesh |
| | they have not confirmed it yet | are paused, and fail after a timeout |
"""

from enum import Enum
from typing import Final

from svcmesh.store.cutover.cutover_state import INITIAL_STATE, JUST_STARTED, CutoverState
from svcmesh.store.state.cutover_component import CONSUL_PHASES, PAUSED_PHASES, CutoverPhase

CONFIRM_TIMEOUT_S: Final = 2.0
"""How long requests wait for the svcmesh servers to confirm the active store."""
LEADER_TIMEOUT_S: Final = 7.0
"""Replaces `CONFIRM_TIMEOUT_S` when svcmesh's store may be active, to allow for an election."""


class ActiveStore(Enum):
    """Which store is authoritative, or which transition between the two is in progress."""

    CONSUL = "Consul"
    """Requests are forwarded to the Consul servers."""
    MIGRATING = "moving"
    """A cutover may be in progress. Store requests are paused; Consul serves catalog reads."""
    UNKNOWN = "unknown"
    """Like `MIGRATING`, but the wait timed out: store requests fail instead of pausing."""
    SVCMESH = "svcmesh"
    """Requests are served as they are outside coexistence mode."""
    ROLLING_BACK = "returning"
    """A rollback may be in progress. Store requests are paused; this agent serves catalog reads."""
    CUT_OFF = "unknown (last known: svcmesh)"
    """Like `ROLLING_BACK`, but the wait timed out: store requests fail instead of pausing."""


SVCMESH_STATES: Final = frozenset(
    {ActiveStore.SVCMESH, ActiveStore.ROLLING_BACK, ActiveStore.CUT_OFF}
)
"""The states in which svcmesh is authoritative for the catalog and ACLs."""

_SVCMESH_PHASES: Final = frozenset({CutoverPhase.SVCMESH, CutoverPhase.ROLLING_BACK})


class ActiveStoreState:
    """Decides which store is authoritative from saved, gossiped and confirmed cutover states.

    Invariant: once `confirmed` says that requests are paused, they resume only after the svcmesh
    servers report a later state or an operator forces one.
    """

    def __init__(self, saved: CutoverState, *, now: float) -> None:
        self.confirmed = saved
        """The latest state from the svcmesh servers or an operator, in this run or an earlier one.
        """
        self.rumor = saved
        """The state with the highest version that any member has advertised in gossip."""
        self._is_refuted = False
        """Whether the servers did not confirm `rumor`, so it stems from an earlier Raft cluster."""
        self.is_fresh = False
        """Whether the svcmesh servers reported `confirmed` during this run."""
        self._has_polled = False
        """Whether a poll of the svcmesh servers has succeeded or failed during this run."""
        self._unsure_since: float | None = now

    def active_store(self, *, now: float) -> ActiveStore:
        """Return the store that is authoritative at `now`, or the transition in progress."""
        may_wait = self.next_at is None or now < self.next_at
        if self.confirmed.phase in _SVCMESH_PHASES:
            if (
                self.confirmed.phase is CutoverPhase.SVCMESH
                and self.is_fresh
                and not self.is_contradicted
            ):
                return ActiveStore.SVCMESH
            return ActiveStore.ROLLING_BACK if may_wait else ActiveStore.CUT_OFF
        if self.confirmed.phase is CutoverPhase.MIGRATING or self.is_contradicted:
            return ActiveStore.MIGRATING if may_wait else ActiveStore.UNKNOWN
        return (
            ActiveStore.MIGRATING
            if self.is_awaiting_first_poll and may_wait
            else ActiveStore.CONSUL
        )

    @property
    def is_awaiting_first_poll(self) -> bool:
        """Whether Consul's store is presumed active, pending the first poll of svcmesh servers."""
        return self.confirmed.phase in CONSUL_PHASES and not (
            self._has_polled or self.is_contradicted
        )

    @property
    def next_at(self) -> float | None:
        """The time at which `active_store` may change without new input, or None."""
        if self._unsure_since is None:
            return None
        return self._unsure_since + (
            LEADER_TIMEOUT_S if self.confirmed.phase in _SVCMESH_PHASES else CONFIRM_TIMEOUT_S
        )

    @property
    def is_contradicted(self) -> bool:
        """Whether gossip reports a newer, conflicting state that the servers have not refuted."""
        agreeing = (
            {CutoverPhase.SVCMESH} if self.confirmed.phase in _SVCMESH_PHASES else CONSUL_PHASES
        )
        return (
            not self._is_refuted
            and self.rumor.version > self.confirmed.version
            and self.rumor.phase not in agreeing
        )

    @property
    def may_be_forced(self) -> bool:
        """Whether the last known state, confirmed or gossiped, is a cutover in progress.

        Gossip is included because the svcmesh servers may have failed before informing this agent.
        """
        phases = {self.confirmed.phase, self.rumor.phase if self.is_contradicted else None}
        return CutoverPhase.MIGRATING in phases

    @property
    def advertised(self) -> CutoverState:
        """The cutover state to advertise in gossip.

        A saved `CONSUL` or `ROLLED_BACK` state may be outdated, so `INITIAL_STATE` replaces it
        until the svcmesh servers confirm it.
        """
        is_old = (
            self.confirmed.phase in (CutoverPhase.CONSUL, CutoverPhase.ROLLED_BACK)
            and not self.is_fresh
        )
        return INITIAL_STATE if is_old else self.confirmed

    @property
    def poll_state(self) -> CutoverState:
        """The state to send in a poll. The servers respond as soon as their state differs."""
        is_open = (
            self.confirmed.phase in PAUSED_PHASES or self.confirmed.phase is CutoverPhase.FORCED
        )
        return self.confirmed if self.is_fresh or is_open else JUST_STARTED

    def handle_gossip(self, state: CutoverState, *, now: float) -> None:
        """Process the cutover state that a member advertises in gossip."""
        if state.phase is CutoverPhase.FORCED and self.may_be_forced:
            self.force(state)
        if state.version > self.rumor.version:
            self.rumor, self._is_refuted = state, False
            if self.is_contradicted:
                self._doubt(now)

    def force(self, state: CutoverState) -> None:
        """Adopt a `FORCED` state, with which an operator made Consul's store authoritative.

        The state is ignored unless its version is higher than that of `confirmed`.
        """
        if state.version > self.confirmed.version:
            self.confirmed, self.is_fresh, self._unsure_since = state, False, None
            self._has_polled = True

    def handle_response(self, reported: CutoverState, *, rumor_at_poll: CutoverState) -> None:
        """Process the cutover state that the svcmesh servers returned.

        `rumor_at_poll` is the value that `rumor` had when the poll was sent.
        """
        self._has_polled = True
        if reported.version < self.confirmed.version:
            if self.confirmed.phase is CutoverPhase.SVCMESH:
                # The servers have lost their state, but Consul's store is still gone.
                reported = self.confirmed
            elif (
                self.confirmed.phase is CutoverPhase.FORCED
                and reported.phase not in CONSUL_PHASES - {CutoverPhase.NOT_STARTED}
            ):
                # The servers have not learned of the forced state yet.
                return
        self.confirmed, self.is_fresh = reported, True
        if self.rumor == rumor_at_poll:
            self._is_refuted = True
        if not self.is_contradicted:
            self._unsure_since = None

    def handle_poll_failure(self, *, now: float) -> None:
        """Record that no svcmesh server responded to a poll."""
        self._has_polled = True
        is_certain = self.confirmed.phase in CONSUL_PHASES or (
            self.confirmed.phase is CutoverPhase.SVCMESH and self.is_fresh
        )
        if is_certain and not self.is_contradicted:
            self._unsure_since = None
        else:
            self._doubt(now)

    def _doubt(self, now: float) -> None:
        if self._unsure_since is None:
            self._unsure_since = now
