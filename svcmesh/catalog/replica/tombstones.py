"""Compact storage for tombstones, the markers of deleted catalog records.

Tombstones last up to a day, so they can far outnumber the records if services are short-lived. An
object for each would be several times the size of its contents. `table.py` indexes them.
"""

from struct import Struct
from typing import Final

from svcmesh.catalog.replica.entries import Entry, RecordKey

BLOCK_BYTES: Final = 400
"""A block of this size is full. It is small, because one remaining tombstone keeps all of it."""

_HEADER: Final = Struct("=dHIh")
"""The time of receipt, and the lengths of the record kind, ID and failure that follow."""
_NOT_STATED: Final = -1
"""The length that stands for a failure of None."""


class TombstoneBlock:
    """An append-only sequence of packed tombstones, freed when no table row refers to it."""

    __slots__ = ("_packed",)

    def __init__(self) -> None:
        self._packed = b""

    @property
    def is_full(self) -> bool:
        return len(self._packed) >= BLOCK_BYTES

    def append(self, entry: Entry) -> int:
        """Store a tombstone's kind, ID, failure and time of receipt, and return its offset."""
        kind, record_id = _encode(entry.key.kind), _encode(entry.key.id)
        offset = len(self._packed)
        failure = _encode(entry.failure or "")
        failure_bytes = _NOT_STATED if entry.failure is None else len(failure)
        header = _HEADER.pack(entry.received_at, len(kind), len(record_id), failure_bytes)
        # A bytearray would avoid the copy, but allocates spare capacity.
        self._packed += header + kind + record_id + failure
        return offset

    def read(self, offset: int, *, node: str) -> tuple[RecordKey, float, str | None]:
        """Return the key, time of receipt and failure of the tombstone at `offset`.

        The block does not store the node name that is part of the key, so the caller passes it.
        """
        received_at, kind_bytes, id_bytes, failure_bytes = _HEADER.unpack_from(self._packed, offset)
        kind_start = offset + _HEADER.size
        id_start = kind_start + kind_bytes
        kind = _decode(self._packed[kind_start:id_start])
        id_end = id_start + id_bytes
        key = RecordKey(node, kind, _decode(self._packed[id_start:id_end]))
        if failure_bytes == _NOT_STATED:
            return key, received_at, None
        return key, received_at, _decode(self._packed[id_end : id_end + failure_bytes])


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _decode(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogatepass")
