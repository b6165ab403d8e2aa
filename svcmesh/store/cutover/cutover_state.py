"""The versioned cutover phase, which says whether Consul or svcmesh is authoritative."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.store.state.cutover_component import CutoverPhase

COUNTS_TAG: Final = "counts"
"""The gossip tag in which an agent in coexistence mode advertises its latest cutover state."""
COUNTS_FILE: Final = "counts"
"""The file in `data_dir` in which an agent persists its latest cutover state."""
EDITION_DIGITS: Final = 9


class CutoverState(NamedTuple):
    """A store cutover phase and its version. A higher `edition` supersedes a lower one."""

    edition: int = 0
    phase: CutoverPhase = CutoverPhase.UNSAID

    def pack(self) -> str:
        """Format the state as `EDITION:PHASE` for a gossip tag or file."""
        return f"{self.edition}:{self.phase}"

    @classmethod
    def unpack(cls, text: str) -> "CutoverState":
        """Parse a cutover state from `EDITION:PHASE`.

        Raises:
            ValueError: The text is malformed.
        """
        edition, _, phase = text.partition(":")
        if not (edition.isascii() and edition.isdecimal() and len(edition) <= EDITION_DIGITS):
            raise ValueError(f"expected EDITION:PHASE, got {text!r:.60}")
        return cls(int(edition), CutoverPhase(phase))

    @classmethod
    def of(cls, tags: Mapping[str, str]) -> "CutoverState":
        """Return the state in a member's gossip tags, or the default if missing or invalid."""
        try:
            return cls.unpack(tags.get(COUNTS_TAG, ""))
        except ValueError:
            return cls()


NOTHING_SAID: Final = CutoverState()
JUST_STARTED: Final = CutoverState(0, CutoverPhase.MOVING)
"""A sentinel that is never in the log, so a request that passes it gets an immediate response."""
