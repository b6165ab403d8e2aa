"""What one guest knows of whose store counts, from its disk, from members and from our servers.

Only our servers can say it, who have it in their log. What members say in gossip is a reason to ask
them, and until they answer nothing is written anywhere. No I/O; `now` is monotonic seconds.

| last known for certain | and since | requests for keys |
| --- | --- | --- |
| Consul's counts | nothing else was heard | go to Consul |
| | a member says something else | wait, and soon are refused |
| all wait | our servers say so | wait |
| | our servers do not answer | soon are refused |
| ours counts | our servers have said so in this run | are answered here |
| | they have not yet | wait, and soon are refused |
"""

from enum import Enum
from typing import Final

from svcmesh.store.cutover.cutover_state import JUST_STARTED, NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CONSULS, HELD, CutoverPhase

ANSWER_S: Final = 2.0
"""So long requests wait for somebody who can say whose store counts; then they are refused."""
LEADER_S: Final = 7.0
"""The same while ours may count: for our servers to elect a leader, as all requests wait for it."""


class ActiveStore(Enum):
    """Whose store counts, and who knows what runs where."""

    CONSUL = "Consul"
    """Requests are passed on to Consul's servers."""
    MOVING = "moving"
    """Nobody's: those about what is in a store are held until it is settled. Consul's servers know
    the rest."""
    UNKNOWN = "nobody can say"
    """Likewise, but those that would be held are refused."""
    SVCMESH = "svcmesh"
    """Requests are answered as by any agent that is no guest."""
    RETURNING = "returning"
    """As `MOVING`, but this agent knows the rest."""
    CUT_OFF = "svcmesh, and nobody can say whether it still does"
    """As `UNKNOWN`, but this agent knows the rest."""


OURS: Final = frozenset({ActiveStore.SVCMESH, ActiveStore.RETURNING, ActiveStore.CUT_OFF})
"""While one of these is the case, svcmesh knows what runs where, and who may do what."""

_SVCMESHS: Final = frozenset({CutoverPhase.SVCMESH, CutoverPhase.RETURNING})


class ActiveStoreState:
    """Begins with what the disk has.

    Invariant: once `word` says that requests wait, they go to a store only when our servers have
    said a later one, or a person in their place.
    """

    def __init__(self, kept: CutoverState, *, now: float) -> None:
        self.word = kept
        """The last that our servers have said, in this run or before."""
        self.rumor = kept
        """The latest that any member has said."""
        self._is_refuted = False
        """Whether our servers know nothing of it: it is of a group that there was before."""
        self.is_told = False
        """Whether our servers have said `word` in this run."""
        self._has_asked = False
        """Whether our servers were asked in this run, or there are none."""
        self._unsure_since: float | None = now

    def counts(self, *, now: float) -> ActiveStore:
        """Whose store counts."""
        may_wait = self.next_at is None or now < self.next_at
        if self.word.phase in _SVCMESHS:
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
        """Whether all wait only because our servers are asked for the first time in this run."""
        return self.word.phase in CONSULS and not (self._has_asked or self.is_contradicted)

    @property
    def next_at(self) -> float | None:
        """When `counts` may be another although nobody has said anything."""
        if self._unsure_since is None:
            return None
        return self._unsure_since + (LEADER_S if self.word.phase in _SVCMESHS else ANSWER_S)

    @property
    def is_contradicted(self) -> bool:
        """Whether a member says that another store counts, and our servers have not."""
        agreeing = {CutoverPhase.SVCMESH} if self.word.phase in _SVCMESHS else CONSULS
        return (
            not self._is_refuted
            and self.rumor.edition > self.word.edition
            and self.rumor.phase not in agreeing
        )

    @property
    def may_be_forced(self) -> bool:
        """Whether the store was to move from Consul when we last heard of it, from anybody.

        Our servers may have died before they told us.
        """
        said = {self.word.phase, self.rumor.phase if self.is_contradicted else None}
        return CutoverPhase.MOVING in said

    @property
    def tellable(self) -> CutoverState:
        """What others may be told: that Consul's store counts may be old."""
        is_old = (
            self.word.phase in (CutoverPhase.CONSUL, CutoverPhase.RETURNED) and not self.is_told
        )
        return NOTHING_SAID if is_old else self.word

    @property
    def asked_word(self) -> CutoverState:
        """What our servers are told that we know: they answer when there is news."""
        is_open = self.word.phase in HELD or self.word.phase is CutoverPhase.FORCED
        return self.word if self.is_told or is_open else JUST_STARTED

    def hear(self, told: CutoverState, *, now: float) -> None:
        """A member says what it knows."""
        if told.phase is CutoverPhase.FORCED and self.may_be_forced:
            self.force(told)
        if told.edition > self.rumor.edition:
            self.rumor, self._is_refuted = told, False
            if self.is_contradicted:
                self._doubt(now)

    def force(self, said: CutoverState) -> None:
        """A person says, in place of our servers, that Consul's store counts."""
        if said.edition > self.word.edition:
            self.word, self.is_told, self._unsure_since = said, False, None
            self._has_asked = True

    def learn(self, told: CutoverState, *, asked_after: CutoverState) -> None:
        """Our servers have answered; `asked_after`: `rumor` when they were asked."""
        self._has_asked = True
        if told.edition < self.word.edition:
            if self.word.phase is CutoverPhase.SVCMESH:
                # They have lost their state. Consul's store is gone all the same.
                told = self.word
            elif self.word.phase is CutoverPhase.FORCED and told.phase not in CONSULS - {
                CutoverPhase.UNSAID
            }:
                # They are about to hear of it.
                return
        self.word, self.is_told = told, True
        if self.rumor == asked_after:
            self._is_refuted = True
        if not self.is_contradicted:
            self._unsure_since = None

    def miss(self, *, now: float) -> None:
        """There is nobody to ask, or no answer."""
        self._has_asked = True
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
