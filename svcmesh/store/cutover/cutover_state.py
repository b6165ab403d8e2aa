"""The versioned cutover phase, which says whether Consul or svcmesh is authoritative."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.store.state.cutover_component import NEXT, CutoverPhase

CUTOVER_TAG: Final = "counts"
"""The gossip tag in which an agent in coexistence mode advertises its latest cutover state."""
CUTOVER_FILE: Final = "counts"
"""The file in `data_dir` in which an agent persists its latest cutover state."""
VERSION_DIGITS: Final = 9


class CutoverState(NamedTuple):
    """A store cutover phase and its version. A higher `version` supersedes a lower one."""

    version: int = 0
    phase: CutoverPhase = CutoverPhase.NOT_STARTED

    def pack(self) -> str:
        """Format the state as "<version>:<phase>" for a gossip tag or file."""
        return f"{self.version}:{self.phase}"

    @classmethod
    def unpack(cls, text: str) -> CutoverState:
        """Parse a cutover state from "<version>:<phase>".

        Raises:
            ValueError: The text is malformed.
        """
        version, _, phase = text.partition(":")
        is_number = version.isascii() and version.isdecimal() and len(version) <= VERSION_DIGITS
        # Only version 0 has the empty phase. A truncated file must not select Consul's store.
        if not is_number or (int(version) and not phase):
            raise ValueError(f"expected EDITION:PHASE, got {text!r:.60}")
        return cls(int(version), CutoverPhase(phase))

    @classmethod
    def of(cls, tags: Mapping[str, str]) -> CutoverState:
        """Return the state in a member's gossip tags, or the default if missing or invalid."""
        try:
            return cls.unpack(tags.get(CUTOVER_TAG, ""))
        except ValueError:
            return cls()


INITIAL_STATE: Final = CutoverState()
JUST_STARTED: Final = CutoverState(0, CutoverPhase.MIGRATING)
"""A sentinel that is never in the log, so a request that passes it gets an immediate response."""


def next_phase_after_force(logged: CutoverState, forced: CutoverState) -> CutoverPhase | None:
    """Return the next phase to log after an operator forced Consul's store, or None when done.

    `forced` overrides every state with a lower version, so it would abort a later cutover unless
    that starts at its version or above. New servers start at version 0, and catch up by starting
    and aborting empty attempts, which servers of every release can apply.
    """
    if CutoverPhase.FORCED in NEXT[logged.phase]:
        return CutoverPhase.FORCED if logged.version < forced.version else None
    return CutoverPhase.MIGRATING if logged.version + 1 < forced.version else None
