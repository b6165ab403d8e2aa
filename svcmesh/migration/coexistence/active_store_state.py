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

from svcmesh.store.cutover.cutover_state import JUST_STARTED, NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CONSULS, HELD, CutoverPhase

ANSWER_S: Final = 2.0
"""How long requests wait for the svcmesh servers to confirm the active store."""
LEADER_S: Final = 7.0
"""Replaces `CONFIRM_TIMEOUT_S` when svcmesh's store may be active, to allow for an election."""


class ActiveStore(Enum):
    """Which store is authoritative, or which transition between the two is in progress."""

    CONSUL = "Consul"
    """Requests are forwarded to the Consul servers."""
    MOVING = "moving"
    """A cutover may be in progress. Store requests are paused; Consul serves catalog reads."""
    UNKNOWN = "unknown"
    """Like `MOVING`, but the wait has timed out, so store requests fail instead of pausing."""
    SVCMESH = "svcmesh"
    """Requests are served as they are outside coexistence mode."""
    RETURNING = "returning"
    """A rollback may be in progress. Store requests are paused; this agent serves catalog reads."""
    CUT_OFF = "unknown (last known: svcmesh)"
    """Like `RETURNING`, but the wait has timed out, so store requests fail instead of pausing."""


OURS: Final = frozenset({ActiveStore.SVCMESH, ActiveStore.RETURNING, ActiveStore.CUT_OFF})
"""The states in which svcmesh is authoritative for the catalog and ACLs."""

_SVCMESH_PHASES: Final = frozenset({CutoverPhase.SVCMESH, CutoverPhase.RETURNING})


class ActiveStoreState:
    """Decides which store is authoritative from saved, gossiped and confirmed cutover states.

    Invariant: once `confirmed` says that requests are paused, they resume only after the svcmesh
    servers report a later state or an operator forces one.
    """

    def __init__(self, kept: CutoverState, *, now: float) -> None:
        self.word = kept
        """The latest state from the svcmesh servers or an operator, in this run or an earlier one.
        """
        self.rumor = kept
        """The state with the highest version that any member has advertised in gossip."""
        self._is_refuted = False
        """Whether the servers did not confirm `rumor`, so it stems from an earlier Raft cluster."""
        self.is_told = False
        """Whether the svcmesh servers reported `confirmed` during this run."""
        self._has_polled = False
        """Whether a poll of the svcmesh servers has succeeded or failed during this run."""
        self._unsure_since: float | None = now

    def counts(self, *, now: float) -> ActiveStore:
        """Return the store that is authoritative at `now`, or the transition in progress."""
        may_wait = self.next_at is None or now < self.next_at
        if self.word.phase in _SVCMESH_PHASES:
            if (
                self.word.phase is CutoverPhase.SVCMESH
                and self.is_told
                and not self.is_contradicted
            ):
                return ActiveStore.SVCMESH
            return ActiveStore.RETURNING if may_wait else ActiveStore.CUT_OFF
        if self.word.phase is CutoverPhase.MOVING or self.is_contradicted:
            return ActiveStore.MOVING if may_wait else ActiveStore.UNKNOWN
        return ActiveStore.MOVING if self.is_first_asked and may_wait else ActiveStore.CONSUL

    @property
    def is_first_asked(self) -> bool:
        """Whether Consul's store is presumed active but the first poll has not finished yet."""
        return self.word.phase in CONSULS and not (self._has_polled or self.is_contradicted)

    @property
    def next_at(self) -> float | None:
        """The time at which `active_store` may change without new input, or None."""
        if self._unsure_since is None:
            return None
        return self._unsure_since + (LEADER_S if self.word.phase in _SVCMESH_PHASES else ANSWER_S)

    @property
    def is_contradicted(self) -> bool:
        """Whether gossip reports a newer, conflicting state that the servers have not refuted."""
        agreeing = {CutoverPhase.SVCMESH} if self.word.phase in _SVCMESH_PHASES else CONSULS
        return (
            not self._is_refuted
            and self.rumor.edition > self.word.edition
            and self.rumor.phase not in agreeing
        )

    @property
    def may_be_forced(self) -> bool:
        """Whether the last known state, confirmed or gossiped, is a cutover in progress.

        Gossip is included because the svcmesh servers may have failed before informing this agent.
        """
        phases = {self.word.phase, self.rumor.phase if self.is_contradicted else None}
        return CutoverPhase.MOVING in phases

    @property
    def tellable(self) -> CutoverState:
        """The state to advertise in gossip.

        A saved state in which Consul's store is active may be outdated, so it is withheld until the
        servers confirm it.
        """
        is_old = (
            self.word.phase in (CutoverPhase.CONSUL, CutoverPhase.RETURNED) and not self.is_told
        )
        return NOTHING_SAID if is_old else self.word

    @property
    def asked_word(self) -> CutoverState:
        """The state to send in a poll. The servers respond as soon as their state differs."""
        is_open = self.word.phase in HELD or self.word.phase is CutoverPhase.FORCED
        return self.word if self.is_told or is_open else JUST_STARTED

    def hear(self, told: CutoverState, *, now: float) -> None:
        """Process the cutover state that a member advertises in gossip."""
        if told.phase is CutoverPhase.FORCED and self.may_be_forced:
            self.force(told)
        if told.edition > self.rumor.edition:
            self.rumor, self._is_refuted = told, False
            if self.is_contradicted:
                self._doubt(now)

    def force(self, said: CutoverState) -> None:
        """Adopt `state`, by which an operator made Consul's store active, if it is newer."""
        if said.edition > self.word.edition:
            self.word, self.is_told, self._unsure_since = said, False, None
            self._has_polled = True

    def learn(self, told: CutoverState, *, asked_after: CutoverState) -> None:
        """Process the cutover state that the svcmesh servers returned.

        `rumor_at_poll` is the value that `rumor` had when the poll was sent.
        """
        self._has_polled = True
        if told.edition < self.word.edition:
            if self.word.phase is CutoverPhase.SVCMESH:
                # The servers have lost their state, but Consul's store is still gone.
                told = self.word
            elif self.word.phase is CutoverPhase.FORCED and told.phase not in CONSULS - {
                CutoverPhase.UNSAID
            }:
                # The servers have not learned of the forced state yet.
                return
        self.word, self.is_told = told, True
        if self.rumor == asked_after:
            self._is_refuted = True
        if not self.is_contradicted:
            self._unsure_since = None

    def miss(self, *, now: float) -> None:
        """Record that no svcmesh server responded to a poll."""
        self._has_polled = True
        is_certain = self.word.phase in CONSULS or (
            self.word.phase is CutoverPhase.SVCMESH and self.is_told
        )
        if is_certain and not self.is_contradicted:
            self._unsure_since = None
        else:
            self._doubt(now)

    def _doubt(self, now: float) -> None:
        if self._unsure_since is None:
            self._unsure_since = now
