"""One origin's records by sequence, with what is known to be complete and what is forgotten.

An origin is one run of one agent, (node id, epoch). It numbers its writes 1, 2, 3, ...; a later
write of a key replaces the earlier one, whose number then vanishes. Deletes stay for a while as
tombstones. Whose record wins a key is decided above: by sequence for own records (`node_records.py`), by the
hybrid logical clock for external ones (`external.py`).
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from copy import copy
from operator import ge

from svcmesh.catalog.records import Body
from svcmesh.catalog.replica.entries import HASH_MASK, Entry, Origin, RecordKey, entry_hashes
from svcmesh.catalog.replica.table import Table

ISLANDS_MAX = 64
"""Ranges remembered past a gap; beyond, repair fetches them again."""

LOOSE_MAX = 1024
"""Entries taken in past a gap; beyond, repair brings them."""

FORGET_MAX = 8192
"""Deletes forgotten in one step."""


class Log:
    """Entries of one origin.

    Entries past the first gap are *loose*: applied, but nobody can tell what came before them.

    Invariants: `through` is the highest sequence below which nothing is missing; a key has one
    entry and a sequence one key; up to `floor` deletes have been forgotten.
    """

    def __init__(
        self, origin: Origin, *, base: int = 0, floor: int = 0, table: Table | None = None
    ) -> None:
        """Begin with nothing; `table` holds the records, which may be a table of many logs."""
        self.origin = origin
        self.base = base
        """The last sequence of the republication at the epoch's start."""
        self.floor = floor
        self.through = 0
        self.hash = 0
        """Sum of the live entries' hashes. Tombstones count as nothing: holders forget them at
        different times and must agree all the same."""
        self._table = Table() if table is None else table
        self._order = array("I")
        """The numbers of its records in the table, by sequence."""
        self._last = 0
        """No sequence was higher yet."""
        self._tombstones: dict[int, Entry] = {}
        """By number, in the order of their receipt."""
        self._islands: list[tuple[int, int]] = []

    def copy(self) -> "Log":
        """Another log with the same records. Not for logs that have one table together."""
        other = copy(self)
        other._table, other._order = self._table.copy(), self._order[:]
        other._tombstones, other._islands = self._tombstones.copy(), self._islands[:]
        return other

    @property
    def live(self) -> int:
        """How many records there are that are no deletes."""
        return len(self._order) - len(self._tombstones)

    @property
    def tombstones(self) -> int:
        """How many deletes are remembered."""
        return len(self._tombstones)

    @property
    def is_empty(self) -> bool:
        """Whether nothing at all has been taken in."""
        return not self.through and not self._order

    @property
    def is_new(self) -> bool:
        """Whether it is as it began: empty, and with no ranges past a gap or forgotten deletes."""
        return self.is_empty and not self._islands and not self.floor

    @property
    def loose_count(self) -> int:
        """How many entries are past the first gap."""
        return len(self._loose_numbers())

    def loose(self, after: int = 0) -> Iterator[Entry]:
        """Entries past the first gap and above a sequence, in order."""
        return map(self._table.entry, self._loose_numbers(after))

    @property
    def loose_hash(self) -> int:
        """Sum of the loose entries' hashes, tombstones included; 0 without any."""
        return sum(self._table.hashes[number] for number in self._loose_numbers()) & HASH_MASK

    def get(self, key: RecordKey) -> Entry | None:
        """The entry of a key, a tombstone included."""
        number = self._table.find(key)
        return None if number is None else self._table.entry(number)

    def has(self, seq: int) -> bool:
        """Whether there is an entry with a sequence."""
        if seq > self._last:
            return False
        place = self._place(seq)
        return place < len(self._order) and self._table.seqs[self._order[place]] == seq

    def entries(self) -> Iterator[Entry]:
        """Every entry, tombstones included, by sequence."""
        return map(self._table.entry, self._order)

    def bodies(self) -> dict[RecordKey, Body]:
        """What the entries say that we understand, by sequence."""
        records = map(self._table.record, self._order)
        return {key: body for key, body in records if body is not None}

    def put(self, entry: Entry) -> Entry | None:
        """Store an entry in place of its key's older one, which is returned.

        An entry that is not newer than the stored one changes nothing: then it is returned itself.
        """
        number = self._table.find(entry.key)
        if number is not None and self._table.seqs[number] >= entry.seq:
            return entry
        if self.has(entry.seq):
            # Two keys at one number: not one run's work. Content hashes sort it out.
            return entry
        old = None if number is None else self.remove(number)
        self.add(entry)
        return old

    def add(self, entry: Entry) -> int:
        """Store an entry whose key and sequence are free; its number in the table."""
        (hash_,) = entry_hashes(self.origin, (entry,))
        number = self._table.add(entry, hash_)
        if entry.seq > self._last:
            self._last = entry.seq
            self._order.append(number)
        else:
            self._order.insert(self._place(entry.seq), number)
        if entry.raw is None:
            self._tombstones[number] = entry
        else:
            self.hash = (self.hash + hash_) & HASH_MASK
        return number

    def extend(self, entries: Sequence[Entry]) -> range | None:
        """Store what comes behind all that is here, under keys that are free; the table's numbers.

        As if each were put, at half the time: a new agent takes in hundreds of thousands. None, and
        nothing has changed: some have to be put one by one.
        """
        seqs = [entry.seq for entry in entries]
        if not seqs or seqs[0] <= self._last or any(map(ge, seqs, seqs[1:])):
            return None
        hashes = entry_hashes(self.origin, entries)
        numbers = self._table.extend(entries, hashes)
        if numbers is None:
            return None
        self._last = seqs[-1]
        self._order.extend(numbers)
        deletes = {n: entry for n, entry in zip(numbers, entries, strict=True) if entry.raw is None}
        self._tombstones |= deletes
        live = sum(hashes) - sum([self._table.hashes[number] for number in deletes])
        self.hash = (self.hash + live) & HASH_MASK
        return numbers

    def remove(self, number: int) -> Entry:
        """Let the record with this number in the table vanish."""
        table, entry = self._table, self._table.entry(number)
        if self._tombstones.pop(number, None) is None:
            self.hash = (self.hash - table.hashes[number]) & HASH_MASK
        del self._order[self._place(entry.seq)]
        table.remove(number)
        return entry

    def covers(self, after: int, through: int) -> bool:
        """Whether nothing is missing in (after, through]."""
        return through <= self.through or any(
            first <= after and through <= last for first, last in self._islands
        )

    def advance(self, after: int, through: int) -> None:
        """Take in that nothing is missing in (after, through]."""
        if through <= self.through:
            return
        if after > self.through:
            if after < through:
                self._islands = _merged(self._islands, (after, through))[:ISLANDS_MAX]
            return
        self.through = through
        while self._islands and self._islands[0][0] <= self.through:
            self.through = max(self.through, self._islands.pop(0)[1])

    def page(self, after: int, budget_bytes: int) -> tuple[list[Entry], int]:
        """Entries above `after` up to about a size, and the sequence they are complete through.

        At least one entry is given, whatever its size. Loose entries are not part of it.
        """
        found: list[Entry] = []
        size = 0
        for place in range(self._place(after + 1), len(self._order)):
            entry = self._table.entry(self._order[place])
            if entry.seq > self.through:
                break
            size += entry.size_bytes
            if found and size > budget_bytes:
                return found, found[-1].seq
            found.append(entry)
        return found, max(self.through, after)

    def forget_deletes(self, *, before: float, keep_max: int) -> list[Entry]:
        """Drop and return tombstones received before an instant, or too many; the floor rises.

        At most `FORGET_MAX` at once.
        """
        excess = len(self._tombstones) - keep_max
        forgotten: dict[int, Entry] = {}
        for number, entry in self._tombstones.items():
            is_old = entry.received_at < before or len(forgotten) < excess
            if not is_old or len(forgotten) == FORGET_MAX:
                break
            # The floor stays below the first gap: loose deletes are kept.
            if entry.seq <= self.through:
                forgotten[number] = entry
        for number, entry in forgotten.items():
            self.remove(number)
            self.floor = max(self.floor, entry.seq)
        return list(forgotten.values())

    def _place(self, seq: int) -> int:
        """Where in the order the first record from this sequence on is."""
        return bisect_left(self._order, seq, key=self._table.seqs.__getitem__)

    def _loose_numbers(self, after: int = 0) -> Sequence[int]:
        if self._last <= self.through:
            return ()
        return self._order[self._place(max(self.through, after) + 1) :]


def _merged(islands: list[tuple[int, int]], new: tuple[int, int]) -> list[tuple[int, int]]:
    """Ranges with one more among them, those that touch made one."""
    merged: list[tuple[int, int]] = []
    for after, through in sorted([*islands, new]):
        if merged and after <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(through, merged[-1][1]))
        else:
            merged.append((after, through))
    return merged
