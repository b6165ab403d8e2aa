"""Whose store counts, as one tells it to the other: a phase, and which in the row of them it is."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.store.state.cutover_component import Phase

COUNTS_TAG: Final = "counts"
"""Of a guest, in gossip: the last word that it knows."""
COUNTS_FILE: Final = "counts"
"""In `data_dir`, the last word that an agent knows."""
EDITION_DIGITS: Final = 9


class Word(NamedTuple):
    """A later one has a higher edition."""

    edition: int = 0
    phase: Phase = Phase.UNSAID

    def pack(self) -> str:
        """Write it, for a tag or a file."""
        return f"{self.edition}:{self.phase}"

    @classmethod
    def unpack(cls, text: str) -> "Word":
        """Read it.

        Raises:
            ValueError: It is none.
        """
        edition, _, phase = text.partition(":")
        if not (edition.isascii() and edition.isdecimal() and len(edition) <= EDITION_DIGITS):
            raise ValueError(f"expected EDITION:PHASE, got {text!r:.60}")
        return cls(int(edition), Phase(phase))

    @classmethod
    def of(cls, tags: Mapping[str, str]) -> "Word":
        """What a member says, who may be anybody: nothing, if it is none."""
        try:
            return cls.unpack(tags.get(COUNTS_TAG, ""))
        except ValueError:
            return cls()


NOTHING_SAID: Final = Word()
JUST_STARTED: Final = Word(0, Phase.MOVING)
"""Nobody ever says it: to who claims to know it, whatever our log says is news."""
