"""Records whether this store or Consul's is authoritative during a migration from Consul.

This is the source of truth. `svcmesh/migration/coexistence/` holds each agent's view of it. Every
change increments a version (`edition`), so that agents can ignore outdated information. Restoring a
snapshot does not change the cutover state.

Before a rollback to Consul's store, this store is closed. From that log entry on, all writes are
rejected, even from agents with an outdated view.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from svcmesh.store.state.commands import CommandError, CommandKind, Decoded
from svcmesh.store.state.component import COUNTS, Apply, Head, SharedState

COUNTS_KEY: Final = "counts"
"""Snapshot header key for [version, phase, whether the store is closed]."""
LEFT_KEY: Final = "left-at-consul"
"""Snapshot header key for the Consul-only records that are kept for rollback."""
OWN_KEYS: Final = frozenset({COUNTS_KEY, LEFT_KEY})
"""Header keys that are ignored when an operator restores a snapshot."""
CLOSED: Final = "this store is closed to writes because of a rollback to Consul"


class CutoverPhase(StrEnum):
    """The phase of the store cutover, which determines the authoritative store."""

    UNSAID = ""
    """No cutover was started.

    Agents in coexistence mode use Consul's store, and others use this one.
    """
    CONSUL = "consul"
    MOVING = "moving"
    """Cutover in progress. Requests are paused."""
    SVCMESH = "svcmesh"
    RETURNING = "returning"
    """Rollback in progress. Requests are paused."""
    RETURNED = "returned"
    """Rolled back to Consul's store. Consul's data from before the cutover is obsolete."""
    FORCED = "forced"
    """An operator forced Consul's store while the svcmesh servers were unavailable.

    It is stored as `CONSUL` or `RETURNED`.
    """


HELD: Final = frozenset({CutoverPhase.MOVING, CutoverPhase.RETURNING})
"""The phases in which requests are paused."""
CONSULS: Final = frozenset(
    {CutoverPhase.UNSAID, CutoverPhase.CONSUL, CutoverPhase.RETURNED, CutoverPhase.FORCED}
)
"""The phases in which agents in coexistence mode use Consul's store."""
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
"""The allowed phase transitions.

`SVCMESH` starts with Consul's last state, or reopens the state that was closed here, because
Consul's servers may never have continued from it.
"""

WRITES: Final = frozenset(
    {
        CommandKind.SET, CommandKind.CAS, CommandKind.SEQUENCE, CommandKind.LOCK,
        CommandKind.UNLOCK, CommandKind.DELETE, CommandKind.DELETE_CAS, CommandKind.DELETE_TREE,
        CommandKind.TRANSACTION, CommandKind.SESSION_CREATE, CommandKind.ACCESS_SET,
        CommandKind.ACCESS_DELETE, CommandKind.ACCESS_BOOTSTRAP, CommandKind.MESH_CHANGE,
        CommandKind.RESTORE_END, CommandKind.RESTORE_ABOVE,
    }
)  # fmt: skip
"""The commands that a closed store rejects, because clients rely on them once acknowledged.

Session invalidation is not included, because sessions also expire in Consul.
"""


class CutoverComponent:
    """The store cutover's current phase and its version, which counts the phase changes."""

    def __init__(self, shared: SharedState) -> None:
        self._fire = shared.fire
        self.edition, self.phase = 0, CutoverPhase.UNSAID
        self.is_closed = False
        """Whether `WRITES` are rejected.

        Once this store has been authoritative, it must be closed before Consul's store is used
        again.
        """
        self.left = b""
        """Consul-only records kept for rollback; see `svcmesh/migration/cutover/`."""

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """The handlers for changing the cutover phase and closing the store."""
        return {CommandKind.COUNTS_SET: self._set, CommandKind.COUNTS_CLOSE: self._close}

    def check(self, edition: int, phase: CutoverPhase) -> None:
        """Check that `edition` is the current version and that `phase` may come next.

        Raises:
            CommandError: The version differs, or the transition is not allowed.
        """
        if edition != self.edition:
            raise CommandError(f"the cutover phase has changed to {self.phase or 'unset'}")
        if phase not in NEXT[self.phase]:
            raise CommandError(f"cutover phase {phase} cannot follow {self.phase or 'unset'}")

    def go_on(self, phase: CutoverPhase) -> int:
        """Move to the next cutover phase, and return the new version."""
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
            raise CommandError("the cutover can complete only by importing Consul's data")
        if phase is CutoverPhase.RETURNED and not self.is_closed:
            raise CommandError(
                "cannot roll back: the store still accepts writes that would be lost"
            )
        return self.go_on(phase)

    def _close(self, body: Decoded, _: int, __: int) -> bool:
        (edition,) = body
        if edition != self.edition or self.phase is not CutoverPhase.RETURNING:
            raise CommandError("the store can be closed only during a rollback to Consul")
        self.is_closed = True
        return True

    def head(self) -> dict[str, Any]:
        """Return the cutover fields for a snapshot header.

        The result is empty before the first cutover, because older releases cannot read it.
        """
        if not self.edition:
            return {}
        counts = [self.edition, self.phase.value, self.is_closed]
        return {COUNTS_KEY: counts, LEFT_KEY: self.left}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Raise ValueError if the cutover fields in a snapshot header are malformed."""
        match head.get(COUNTS_KEY, [0, "", False]):
            case [int() as edition, str() as phase, bool()] if edition >= 0:
                CutoverPhase(phase)
            case _:
                raise ValueError(f"{COUNTS_KEY}: expected a version and a phase")
        if not isinstance(head.get(LEFT_KEY, b""), bytes):
            raise ValueError(f"{LEFT_KEY}: expected bytes")

    def take(self, head: Head) -> None:
        """Load the cutover state from a snapshot header."""
        edition, phase, self.is_closed = head.get(COUNTS_KEY, (0, CutoverPhase.UNSAID, False))
        self.edition, self.phase = edition, CutoverPhase(phase)
        self.left = head.get(LEFT_KEY, b"")
