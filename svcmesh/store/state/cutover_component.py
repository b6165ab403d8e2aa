"""Whether this store counts, in a group that may take the place of a cluster of Consul's.

Only here is it decided: `svcmesh/migration/coexistence/` has what agents know of it. Every change has a number, the
edition, so whoever has seen a later one takes no earlier one for news. A restored snapshot is of
another time, and does not change it.

Before Consul's store takes its place again this one is closed: from that entry of the log on
nothing is written, whoever asks and whatever he knows.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from svcmesh.store.state.commands import CommandError, CommandKind, Decoded
from svcmesh.store.state.component import COUNTS, Apply, Head, SharedState

COUNTS_KEY: Final = "counts"
"""In the head of a snapshot: edition, phase, and whether it is closed."""
LEFT_KEY: Final = "left-at-consul"
"""Likewise, what Consul's store had that has no place here: for the way back."""
OWN_KEYS: Final = frozenset({COUNTS_KEY, LEFT_KEY})
"""What of a restored snapshot is of no interest here."""
CLOSED: Final = "this store is closed, since Consul's takes its place again"


class CutoverPhase(StrEnum):
    """Whose store counts."""

    UNSAID = ""
    """Nobody has said: Consul's for a guest in its cluster, ours for anybody else."""
    CONSUL = "consul"
    MOVING = "moving"
    """Nobody's: all wait."""
    SVCMESH = "svcmesh"
    RETURNING = "returning"
    """Nobody's: all wait, and Consul's is to count again."""
    RETURNED = "returned"
    """Consul's again. What its servers had before the store moved is of no use any more."""
    FORCED = "forced"
    """Consul's, as a person has said while our servers could not. It becomes one of those here."""


HELD: Final = frozenset({CutoverPhase.MOVING, CutoverPhase.RETURNING})
"""While one of these is said requests wait."""
CONSULS: Final = frozenset(
    {CutoverPhase.UNSAID, CutoverPhase.CONSUL, CutoverPhase.RETURNED, CutoverPhase.FORCED}
)
"""By these Consul's store counts for a guest."""
NEXT: Final[Mapping[CutoverPhase, frozenset[CutoverPhase]]] = {
    CutoverPhase.UNSAID: frozenset({CutoverPhase.MOVING}),
    CutoverPhase.CONSUL: frozenset({CutoverPhase.MOVING}),
    CutoverPhase.MOVING: frozenset(
        {CutoverPhase.CONSUL, CutoverPhase.SVCMESH, CutoverPhase.FORCED}
    ),
    CutoverPhase.SVCMESH: frozenset({CutoverPhase.RETURNING, CutoverPhase.FORCED}),
    CutoverPhase.RETURNING: frozenset(
        {CutoverPhase.SVCMESH, CutoverPhase.RETURNED, CutoverPhase.FORCED}
    ),
    CutoverPhase.RETURNED: frozenset({CutoverPhase.MOVING, CutoverPhase.SVCMESH}),
}
"""What may follow. `SVCMESH` comes with the state that Consul's store had last, or with what was
closed here: Consul's servers may not have gone on with it."""

WRITES: Final = frozenset(
    {
        CommandKind.SET, CommandKind.CAS, CommandKind.SEQUENCE, CommandKind.LOCK,
        CommandKind.UNLOCK, CommandKind.DELETE, CommandKind.DELETE_CAS, CommandKind.DELETE_TREE,
        CommandKind.TRANSACTION, CommandKind.SESSION_CREATE, CommandKind.ACCESS_SET,
        CommandKind.ACCESS_DELETE, CommandKind.ACCESS_BOOTSTRAP, CommandKind.MESH_CHANGE,
        CommandKind.RESTORE_END, CommandKind.RESTORE_ABOVE,
    }
)  # fmt: skip
"""What somebody relies on once it is acknowledged. That sessions end is none of it: at Consul they
end as well."""


class CutoverComponent:
    """The phase, and how many there have been."""

    def __init__(self, shared: SharedState) -> None:
        self._fire = shared.fire
        self.edition, self.phase = 0, CutoverPhase.UNSAID
        self.is_closed = False
        """Whether no `WRITES` are taken. Consul's store counts only when this one is closed, if
        this one ever did."""
        self.left = b""
        """What Consul's store had that has no place here; see `svcmesh/migration/cutover/`."""

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """To go on to the next phase."""
        return {CommandKind.COUNTS_SET: self._set, CommandKind.COUNTS_CLOSE: self._close}

    def check(self, edition: int, phase: CutoverPhase) -> None:
        """Refuse a change that was decided on something else than there is.

        Raises:
            CommandError: There is a later edition, or the phase cannot follow.
        """
        if edition != self.edition:
            raise CommandError(f"whose store counts was changed since: {self.phase or 'unsaid'}")
        if phase not in NEXT[self.phase]:
            raise CommandError(f"{phase} cannot follow {self.phase or 'unsaid'}")

    def go_on(self, phase: CutoverPhase) -> int:
        """Take the next phase; its edition."""
        if phase is CutoverPhase.SVCMESH:
            self.is_closed = False
        elif phase not in HELD:
            self.is_closed = self.is_closed or self.phase is not CutoverPhase.MOVING
            phase = CutoverPhase.RETURNED if self.is_closed else CutoverPhase.CONSUL
        self.edition, self.phase = self.edition + 1, phase
        self._fire((COUNTS,))
        return self.edition

    def _set(self, body: Decoded, _: int, __: int) -> int:
        edition, name = body
        phase = CutoverPhase(name)
        self.check(edition, phase)
        if phase is CutoverPhase.SVCMESH and self.phase is CutoverPhase.MOVING:
            raise CommandError("a store counts together with what it has taken over")
        if phase is CutoverPhase.RETURNED and not self.is_closed:
            raise CommandError("this store still takes writes, and would lose them")
        return self.go_on(phase)

    def _close(self, body: Decoded, _: int, __: int) -> bool:
        (edition,) = body
        if edition != self.edition or self.phase is not CutoverPhase.RETURNING:
            raise CommandError("a store is closed only while all wait for Consul's")
        self.is_closed = True
        return True

    def head(self) -> dict[str, Any]:
        """Nothing where nobody has said, as not every release can read it."""
        if not self.edition:
            return {}
        counts = [self.edition, self.phase.value, self.is_closed]
        return {COUNTS_KEY: counts, LEFT_KEY: self.left}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """A number and a phase, and some bytes."""
        match head.get(COUNTS_KEY, [0, "", False]):
            case [int() as edition, str() as phase, bool()] if edition >= 0:
                CutoverPhase(phase)
            case _:
                raise ValueError(f"{COUNTS_KEY}: expected an edition and a phase")
        if not isinstance(head.get(LEFT_KEY, b""), bytes):
            raise ValueError(f"{LEFT_KEY}: expected bytes")

    def take(self, head: Head) -> None:
        """Take them over."""
        edition, phase, self.is_closed = head.get(COUNTS_KEY, (0, CutoverPhase.UNSAID, False))
        self.edition, self.phase = edition, CutoverPhase(phase)
        self.left = head.get(LEFT_KEY, b"")
