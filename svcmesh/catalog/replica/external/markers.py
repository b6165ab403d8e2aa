"""Deregistration markers, which remember when an external node or service was last deleted.

Deleting a node also deletes its services and checks, and deleting a service deletes its checks,
including those that the deleting agent has not received yet. The tombstone cannot express this,
because a new registration replaces it. A second tombstone, the marker, is therefore written under a
key that never holds a record. Agents of all releases replicate and purge it like any other.
`svcmesh/catalog/external/repair.py` deletes the records that are older than a marker.
"""

from typing import Final

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.entries import RecordKey

_MARKER_KINDS: Final[dict[str, str]] = {Kind.NODE: "dn", Kind.SERVICE: "ds"}
_DELETED_KINDS: Final[dict[str, str]] = {
    each: kind for kind, marker in _MARKER_KINDS.items() for each in (kind, marker)
}


def marker_key(key: RecordKey) -> RecordKey | None:
    """Return the key under which the last deregistration of a node or service is remembered.

    Return None if `key` belongs to any other kind of record.
    """
    kind = _MARKER_KINDS.get(key.kind)
    return None if kind is None else RecordKey(key.node, kind, key.id)


def deleted_key(key: RecordKey) -> RecordKey | None:
    """Return the node or service that a tombstone or marker deletes, or None for other keys."""
    kind = _DELETED_KINDS.get(key.kind)
    return None if kind is None else RecordKey(key.node, kind, key.id)
