"""One datacenter's service summary, with entries ordered by their last change.

| term | meaning |
| --- | --- |
| generation | one publisher's series of changes; a later generation replaces all earlier ones |
| sequence | a change's number within its generation: 1, 2, 3, ... |
| version | the publisher's wall clock in ms at an entry's last change; never decreases |
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

GENERATION_BITS: Final = 20
"""A generation's low bits hash the publisher's node ID, to keep publishers from colliding."""

NAME_BYTES_MAX: Final = 255
ENTRY_OVERHEAD_BYTES: Final = 24
"""The maximum size of an encoded entry, excluding its name."""


class Entry(NamedTuple):
    """One service's instance counts in a datacenter's summary."""

    instances: int
    """0 marks a tombstone: the service has no instances left."""
    healthy: int
    version: int
    sequence: int


Change = tuple[str, Entry]


class Table:
    """One datacenter's service summary: instance counts by service name, from one publisher.

    The table has all changes of `generation` up to sequence number `through`. Invariant: `entries`
    is ordered by sequence number, and none exceeds `through`.
    """

    def __init__(self, generation: int = 0) -> None:
        self.generation = generation
        self.through = 0
        self.entries: dict[str, Entry] = {}
        self.gone = 0
        """The number of tombstones."""

    def put(self, name: str, entry: Entry) -> None:
        """Store a service's entry, and advance `through` to the entry's sequence number."""
        old = self.entries.pop(name, None)
        self.gone += (entry.instances == 0) - (old is not None and old.instances == 0)
        self.entries[name] = entry
        self.through = entry.sequence

    def append(self, changes: Iterable[Change], through: int) -> None:
        """Apply the changes that are newer than this table, up to sequence number `through`."""
        before = self.through
        for name, entry in changes:
            if before < entry.sequence <= through:
                self.put(name, entry)
        self.through = through

    def page(self, after: int, bytes_max: int) -> tuple[list[Change], int]:
        """Return the next changes after sequence number `after`, and the number that they reach.

        The changes take up about `bytes_max`. At least one is returned if there is any.
        """
        newest = []
        for name in reversed(self.entries):
            if self.entries[name].sequence <= after:
                break
            newest.append(name)
        changes: list[Change] = []
        size = 0
        for name in reversed(newest):
            if changes and size > bytes_max:
                return changes, changes[-1][1].sequence
            changes.append((name, self.entries[name]))
            size += len(name) + ENTRY_OVERHEAD_BYTES
        return changes, self.through

    def present(self) -> Iterator[Change]:
        """Return the entries of services that have instances."""
        return (change for change in self.entries.items() if change[1].instances)


def new_generation(before: int, node_id: str, *, wall_ms: int) -> int:
    """Return a generation number for a new service summary, greater than `before`.

    It combines the wall clock with a hash of the publisher's node ID.
    """
    clock = max(wall_ms, (before >> GENERATION_BITS) + 1)
    return clock << GENERATION_BITS | _fold(node_id)


def _fold(node_id: str) -> int:
    folded = 0
    for byte in node_id.encode():
        folded = (folded * 257 + byte) % (1 << GENERATION_BITS)
    return folded
