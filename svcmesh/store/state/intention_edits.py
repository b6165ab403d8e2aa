"""The recent changes to intentions: when, by which token, and the old and new action.

The history is only displayed and never affects the result of a command. Servers of earlier releases
can therefore ignore it, in the log and in snapshots.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from svcmesh.mesh.records import Intention, Record

EDITS_MAX: Final = 1000
"""The number of changes retained."""
DESCRIPTION_LETTERS_MAX: Final = 80


class IntentionEdit(NamedTuple):
    """One change to the intention between two services."""

    destination: str
    source: str
    old: str
    """The previous action; empty if the intention was created."""
    new: str
    """The new action; empty if the intention was deleted."""
    description: str
    changed_ms: int
    """Wall-clock time of the change."""
    accessor: str
    """The accessor ID of the token that made the change, or empty if none was used."""
    changed_at: int
    """The index of the change."""

    @property
    def name(self) -> str:
        """The intention's name as the CLI prints it."""
        return f"{self.source} => {self.destination}"


def intention_edits(
    replaced: Iterable[Record | None],
    written: Iterable[Record],
    *,
    index: int,
    wall_ms: int,
    accessor: str,
) -> Iterator[IntentionEdit]:
    """Yield an edit for each pair of services whose action differs between the two record sets."""
    before, after = _by_pair(replaced), _by_pair(written)
    for pair, intention in (before | after).items():
        old, new = (found[pair].action if pair in found else "" for found in (before, after))
        if old != new:
            description = intention.description[:DESCRIPTION_LETTERS_MAX]
            names = intention.destination, intention.source
            yield IntentionEdit(*names, old, new, description, wall_ms, accessor, index)


def _by_pair(records: Iterable[Record | None]) -> dict[tuple[str, str], Intention]:
    return {
        (record.source.lower(), record.destination.lower()): record
        for record in records
        if isinstance(record, Intention)
    }
