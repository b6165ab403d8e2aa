"""Compact columnar storage for catalog records, addressed by row number.

Each agent holds the whole catalog, and separate objects for versions and keys would use several
times as much memory as the records. Most fields are therefore integers in arrays. A row refers to
at most two Python objects: the record's body, which the catalog view shares, and the node name if
the record is external. Tombstones have no body, and are packed together into blocks of bytes.

`Entry` objects and encoded bodies are built on demand. A record is stored as a whole `Entry` only
if it cannot be rebuilt exactly, for example because it has fields from a newer release.
"""

from array import array
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Final

from svcmesh.catalog.records import Body
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.tombstones import TombstoneBlock

SLOTS_MIN: Final = 8

PARTS: Final = 256
PART_SLOTS: Final = 2048
"""A larger hash index is split into `PARTS` shards that grow independently.

Resizing all of it at once would block the event loop for a tenth of a second.
"""

KEY_HASH_MASK: Final = 2**32 - 1

_Stored = Body | TombstoneBlock | Entry
"""The forms in which a row holds its record. `Table._stored_form` chooses one."""


class Table:
    """Stores one node's catalog records, or all external records, with at most one per key.

    Row numbers start at 1 and are reused after a removal. Invariant: at least half of the slots in
    each shard of the hash index are vacant.
    """

    __slots__ = (
        "_block",
        "_bodies",
        "_filled",
        "_is_external",
        "_key_hashes",
        "_nodes",
        "_offsets",
        "_parts",
        "_vacant",
        "clocks",
        "hashes",
        "seqs",
    )

    def __init__(self, *, is_external: bool) -> None:
        self._is_external = is_external
        """Whether to fill `_nodes` and `clocks`. Only external records have these fields."""
        self._parts = [array("I", bytes(4 * SLOTS_MIN))]
        """A hash index of row numbers with linear probing; 0 marks a vacant slot.

        A dict would use ten times the memory, with an object for each key and number.
        """
        self._filled = [0]
        """The number of occupied slots in each shard."""
        self._key_hashes = array("I", [0])
        self._bodies: list[_Stored | None] = [None]
        """None marks a vacant row."""
        self._offsets = array("H", [0])
        """For a tombstone, its position in the block that `_bodies` refers to."""
        self._block: TombstoneBlock | None = None
        """The block that receives the next tombstone."""
        self._nodes = [""]
        self._vacant: list[int] = []
        self.seqs = array("Q", [0])
        self.clocks = array("Q", [0])
        self.hashes = array("Q", [0])

    def copy(self) -> Table:
        """Return an independent copy with the same row numbers."""
        other = Table(is_external=self._is_external)
        for name in self.__slots__:
            # Blocks are append-only, so the rows of both tables can refer to the same ones.
            if name not in ("_block", "_is_external"):
                setattr(other, name, getattr(self, name)[:])
        other._parts = [slots[:] for slots in self._parts]
        return other

    def __len__(self) -> int:
        """Return the number of records, including tombstones."""
        return len(self._bodies) - 1 - len(self._vacant)

    def __iter__(self) -> Iterator[int]:
        """Yield the row numbers of all records and tombstones."""
        return (number for number, body in enumerate(self._bodies) if body is not None)

    def find(self, key: RecordKey) -> int | None:
        """Return the row number for `key`, or None."""
        hashes, hash_ = self._key_hashes, hash(key) & KEY_HASH_MASK
        slots = self._parts[hash_ % len(self._parts)]
        mask = len(slots) - 1
        slot = hash_ // PARTS & mask
        while number := slots[slot]:
            if hashes[number] == hash_ and self.record(number)[0] == key:
                return number
            slot = (slot + 1) & mask
        return None

    def entry(self, number: int) -> Entry:
        """Return the full entry in row `number`, encoding its body if necessary."""
        body = self._bodies[number]
        assert body is not None
        if isinstance(body, Entry):
            return body
        seq = self.seqs[number]
        node, clock = (self._nodes[number], self.clocks[number]) if self._is_external else ("", 0)
        if isinstance(body, TombstoneBlock):
            key, received_at, failure = body.read(self._offsets[number], node=node)
            return Entry(key, seq, None, None, clock, received_at, failure)
        return Entry(body_key(body, node=node), seq, encode_body(body), body, clock)

    def record(self, number: int) -> tuple[RecordKey, Body | None]:
        """Return the key and body in row `number`. This is faster than `entry`."""
        body = self._bodies[number]
        assert body is not None
        if isinstance(body, TombstoneBlock):
            return self.entry(number).key, None
        return _record(body, self._nodes[number] if self._is_external else "")

    def live(self) -> Iterator[tuple[RecordKey, Body]]:
        """Iterate over a point-in-time view of the records, excluding tombstones."""
        nodes = self._nodes[:] if self._is_external else repeat("", len(self._bodies))
        held = zip(self._bodies[:], nodes, strict=True)
        records = (
            _record(body, node)
            for body, node in held
            if body is not None and not isinstance(body, TombstoneBlock)
        )
        return ((key, body) for key, body in records if body is not None)

    def add(self, entry: Entry, hash_: int) -> int:
        """Add an entry whose key is not in the table, and return its row number."""
        key, (stored, offset) = entry.key, self._stored_form(entry)
        key_hash = hash(key) & KEY_HASH_MASK
        if self._vacant:
            number = self._vacant.pop()
            self._bodies[number], self._offsets[number] = stored, offset
            self._key_hashes[number] = key_hash
            self.seqs[number], self.hashes[number] = entry.seq, hash_
            if self._is_external:
                self._nodes[number], self.clocks[number] = key.node, entry.clock
        else:
            number = len(self._bodies)
            self._bodies.append(stored)
            self._offsets.append(offset)
            self._key_hashes.append(key_hash)
            self.seqs.append(entry.seq)
            self.hashes.append(hash_)
            if self._is_external:
                self._nodes.append(key.node)
                self.clocks.append(entry.clock)
        self._take_slot(number)
        return number

    def extend(self, entries: Sequence[Entry], hashes: array[int]) -> range | None:
        """Add entries in bulk and return their row numbers.

        Returns None and changes nothing if they must be added individually, because a key may be a
        duplicate or there are vacant rows.
        """
        if self._vacant:
            # Vacant rows must be reused first, or the table would grow without bound.
            return None
        first, known = len(self._bodies), self._key_hashes
        key_hashes = array("I", [hash(entry.key) & KEY_HASH_MASK for entry in entries])
        known += key_hashes
        for number, hash_ in enumerate(key_hashes, first):
            part = hash_ % len(self._parts)
            slots = self._parts[part]
            mask = len(slots) - 1
            slot = hash_ // PARTS & mask
            while (other := slots[slot]) and known[other] != hash_:
                slot = (slot + 1) & mask
            if other:
                for taken in range(first, number):
                    self._leave_slot(taken)
                del known[first:]
                return None
            slots[slot] = number
            self._filled[part] += 1
            if 2 * self._filled[part] > mask:
                self._grow(part)
        for stored, offset in map(self._stored_form, entries):
            self._bodies.append(stored)
            self._offsets.append(offset)
        self.seqs.extend([entry.seq for entry in entries])
        self.hashes += hashes
        if self._is_external:
            self._nodes += [entry.key.node for entry in entries]
            self.clocks.extend([entry.clock for entry in entries])
        return range(first, len(self._bodies))

    def remove(self, number: int) -> None:
        """Remove the record in row `number` and free the row for reuse."""
        self._leave_slot(number)
        self._bodies[number] = None
        self._vacant.append(number)

    def _stored_form(self, entry: Entry) -> tuple[_Stored, int]:
        """Return the most compact form of `entry` for `_bodies`, and its offset for `_offsets`.

        - A tombstone is appended to the current block. Return the block and the offset in it.
        - If encoding a record's body reproduces `entry.raw`, return only the body, and 0.
        - Otherwise return `entry` and 0. This preserves unknown fields from a newer release.
        """
        if entry.raw is None:
            if self._block is None or self._block.is_full:
                self._block = TombstoneBlock()
            return self._block, self._block.append(entry)
        body = entry.body
        return body if body is not None and encode_body(body) == entry.raw else entry, 0

    def _take_slot(self, number: int) -> None:
        hash_ = self._key_hashes[number]
        part = hash_ % len(self._parts)
        slots = self._parts[part]
        mask = len(slots) - 1
        slot = hash_ // PARTS & mask
        while slots[slot]:
            slot = (slot + 1) & mask
        slots[slot] = number
        self._filled[part] += 1
        if 2 * self._filled[part] > mask:
            self._grow(part)

    def _grow(self, part: int) -> None:
        """Quadruple a shard's slots, or split the only shard once it has `PART_SLOTS`."""
        slots = self._parts[part]
        if len(self._parts) == 1 and len(slots) == PART_SLOTS:
            self._parts = [array("I", bytes(4 * SLOTS_MIN)) for _ in range(PARTS)]
            self._filled = [0] * PARTS
        else:
            self._parts[part] = array("I", bytes(16 * len(slots)))
            self._filled[part] = 0
        for number in filter(None, slots):
            self._take_slot(number)

    def _leave_slot(self, number: int) -> None:
        """Vacate a row's slot and shift later entries to keep them reachable (Knuth 6.4, R)."""
        hashes = self._key_hashes
        part = hashes[number] % len(self._parts)
        slots = self._parts[part]
        mask = len(slots) - 1
        slot = hashes[number] // PARTS & mask
        while slots[slot] != number:
            slot = (slot + 1) & mask
        vacant = slot
        while other := slots[slot := (slot + 1) & mask]:
            if (slot - hashes[other] // PARTS) & mask >= (slot - vacant) & mask:
                slots[vacant], vacant = other, slot
        slots[vacant] = 0
        self._filled[part] -= 1


def _record(held: Body | Entry, node: str) -> tuple[RecordKey, Body | None]:
    if isinstance(held, Entry):
        return held.key, held.body
    return body_key(held, node=node), held
