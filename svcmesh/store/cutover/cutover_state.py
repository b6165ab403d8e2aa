"""Whose store counts, as one tells it to the other: a phase, and which in the row of them it is."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.store.state.cutover_component import CutoverPhase

COUNTS_TAG: Final = "counts"
"""Of a guest, in gossip: the last word that it knows."""
COUNTS_FILE: Final = "counts"
"""In `data_dir`, the last word that an agent knows."""
EDITION_DIGITS: Final = 9


class CutoverState(NamedTuple):
    """A later one has a higher edition."""

    edition: int = 0
    phase: CutoverPhase = CutoverPhase.UNSAID

    def pack(self) -> str:
        """Write it, for a tag or a file."""
        return f"{self.edition}:{self.phase}"

    @classmethod
    def unpack(cls, text: str) -> "CutoverState":
        """Read it.

        Raises:
            ValueError: It is none.
        """
        edition, _, phase = text.partition(":")
        if not (edition.isascii() and edition.isdecimal() and len(edition) <= EDITION_DIGITS):
            raise ValueError(f"expected EDITION:PHASE, got {text!r:.60}")
        return cls(int(edition), CutoverPhase(phase))

    @classmethod
    def of(cls, tags: Mapping[str, str]) -> "CutoverState":
        """What a member says, who may be anybody: nothing, if it is none."""
        try:
            return cls.unpack(tags.get(COUNTS_TAG, ""))
        except ValueError:
            return cls()


NOTHING_SAID: Final = CutoverState()
JUST_STARTED: Final = CutoverState(0, CutoverPhase.MOVING)
"""Nobody ever says it: to who claims to know it, whatever our log says is news."""
