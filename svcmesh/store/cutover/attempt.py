"""One attempt to have a store take the place of another, from where requests begin to wait.

| our log says | what is next |
| --- | --- |
| the old one counts | `HOLD`: say that nobody's does |
| nobody's does | `WAIT` until all guests let requests wait, `CLOSE` the old store, `READ` its last changes, `SWITCH` |
| the next edition | `DONE` |

Whatever fails or takes too long leads to `GIVE_UP`: the old one counts again. What came of a step
is seen in the log and nowhere else, so a proposal whose outcome is unknown does no harm. No I/O.
"""  # noqa: E501 -- a table

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from svcmesh.lib.phrases import first_of
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase

HELD_S: Final = 2.0
"""Within this time all guests must have said that they let requests wait."""
PROGRESS_S: Final = 10.0
"""So long any later step may take, if nothing is known that takes longer."""
NAMED_MAX: Final = 5


class Step(Enum):
    """What whoever runs the attempt does next."""

    HOLD = auto()
    WAIT = auto()
    CLOSE = auto()
    READ = auto()
    SWITCH = auto()
    GIVE_UP = auto()
    DONE = auto()


class Way(NamedTuple):
    """From which store to which."""

    held: CutoverPhase
    """Said while all wait."""
    new: CutoverPhase
    """Said in the end ..."""
    old: CutoverPhase
    """... or, if it is given up."""
    words: Mapping[Step, str]
    """What takes too long, for messages."""
    stays: str
    """What is said when it is given up."""

    @property
    def lost(self) -> str:
        """What is said when another server has become the leader."""
        return (
            "another server has become the leader of svcmesh's, and gives it up. "
            f"{self.stays}: try again"
        )


_ASKING: Final = {
    Step.HOLD: "asking our servers for their consent",
    Step.WAIT: "waiting for guests",
    Step.GIVE_UP: "giving up",
}
THERE: Final = Way(
    CutoverPhase.MOVING,
    CutoverPhase.SVCMESH,
    CutoverPhase.CONSUL,
    {
        **_ASKING,
        Step.CLOSE: "ending Consul's servers",
        Step.READ: "reading Consul's last changes",
        Step.SWITCH: "taking over",
    },
    "Consul's store counts, as before",
)
"""From Consul's store to ours."""
BACK: Final = Way(
    CutoverPhase.RETURNING,
    CutoverPhase.RETURNED,
    CutoverPhase.SVCMESH,
    {
        **_ASKING,
        Step.CLOSE: "closing svcmesh's store",
        Step.READ: "bringing everything to the hosts of Consul's servers",
        Step.SWITCH: "handing over",
    },
    "svcmesh's store counts, as before",
)
"""From ours to Consul's."""


class Attempt:
    """Run by the leader of ours. Another leader knows nothing of it, and gives it up."""

    def __init__(
        self,
        guests: Iterable[str],
        seen: CutoverState,
        *,
        now: float,
        way: Way = THERE,
        patience_s: float = PROGRESS_S,
    ) -> None:
        """Begin.

        Args:
            guests: They have to let requests wait.
            seen: What the log says before.
            now: Monotonic seconds.
            way: From which store to which.
            patience_s: How long a step may take.
        """
        self.patience_s = patience_s
        self._guests, self._seen, self.way = frozenset(guests), seen, way
        self._held: set[str] = set()
        self._progress_at = now
        self._is_holding = self._is_closed = self._is_read = False
        self.failure = ""
        """Why it was given up."""

    @property
    def is_held(self) -> bool:
        """Whether all that are known let requests wait."""
        return not self._guests - self._held

    @property
    def edition(self) -> int:
        """Of the word that requests are to wait."""
        return self._seen.edition + 1

    def next_step(self, said: CutoverState, *, now: float) -> Step:
        """What is next; `said`: what the log says now."""
        if said.edition > self.edition:
            if said.phase is not self.way.new:
                self.fail("another server has become the leader, and gave it up")
            return Step.DONE
        if said.edition == self.edition and not self._is_holding:
            self._is_holding = True
            self._note_progress(now)
        step = self._next(now)
        if step is Step.GIVE_UP and not self._is_holding:
            return Step.DONE
        return step

    def _next(self, now: float) -> Step:
        step, late_s = self._due, now - self._progress_at
        if step is Step.WAIT and late_s > HELD_S:
            missing = first_of(sorted(self._guests - self._held), NAMED_MAX)
            self.fail(
                f"{missing} did not let requests wait within "
                f"{HELD_S:g} s: see whether svcmesh runs there and reaches its servers. A full "
                "disk or an expired certificate can cause this: run `svcmesh doctor` there"
            )
        elif late_s > self.patience_s:
            self.fail_late(step)
        return Step.GIVE_UP if self.failure else step

    @property
    def _due(self) -> Step:
        if not self._is_holding:
            return Step.HOLD
        if self._guests - self._held:
            return Step.WAIT
        if not self._is_closed:
            return Step.CLOSE
        return Step.SWITCH if self._is_read else Step.READ

    def expect(self, guests: Iterable[str], *, now: float) -> None:
        """These are there now: who has come since has to let requests wait too.

        Nothing that they pass on can be acknowledged once the old store is closed.
        """
        if not self._is_closed and not self._guests.issuperset(guests):
            self._guests |= frozenset(guests)
            self._is_read = False
            self._note_progress(now)

    def note_held(self, guest: str, edition: int, *, now: float) -> None:
        """A guest lets requests wait as that edition says, and has none under way any more."""
        if edition == self.edition and guest in self._guests and guest not in self._held:
            self._held.add(guest)
            if self._held == self._guests:
                self._note_progress(now)

    def note_closed(self, *, now: float) -> None:
        """The old store takes no write any more."""
        self._is_closed = True
        self._note_progress(now)

    def note_read(self, *, now: float) -> None:
        """All that the old store has is where the new one needs it."""
        self._is_read = True
        self._note_progress(now)

    def fail(self, why: str) -> None:
        """Give it up, for the first reason that there is."""
        self.failure = self.failure or why

    def fail_late(self, step: Step) -> None:
        """Give it up, as a step takes too long."""
        self.fail(f"{self.way.words[step]} took more than {self.patience_s:.0f} s")

    def _note_progress(self, now: float) -> None:
        self._progress_at = now
