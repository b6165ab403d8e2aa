"""Encodes records in Consul's snapshot format; the inverse of `stream.py`."""

from base64 import b64decode
from typing import Any, Final

import msgpack

from svcmesh.lib.golang.formats import parse_duration
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import Raw, RawRecord
from svcmesh.store.state import Row

TOMBSTONE: Final = 5
_DURATIONS: Final = (b"Interval", b"Timeout", b"DeregisterCriticalServiceAfter")
"""Check definition fields that are strings in the API but nanoseconds in a snapshot."""


def header(index: int) -> bytes:
    """Encode the header that starts a snapshot."""
    return _packed({"LastIndex": index})


def record(type_: int, value: Any) -> bytes:  # noqa: ANN401 -- whatever a record has
    """Encode a record as its type byte followed by its value."""
    return bytes([type_]) + _packed(value)


def api_record(raw: RawRecord) -> bytes:
    """Encode a record that `api_records.py` built from an API response."""
    value: Raw = raw.value
    if raw.type == RecordType.NODE and value[b"Check"] is not None:
        value = {**value, b"Check": _check(value[b"Check"])}
    if isinstance(digest := value.get(b"Hash"), bytes):
        value = {**value, b"Hash": b64decode(digest)}
    return record(raw.type, value)


def key(row: Row) -> bytes:
    """Encode a KV entry with its flags, lock and indexes."""
    name, value, flags, lock_index, session, created, modified = row
    return record(
        RecordType.KEY,
        {
            "Key": name.encode("utf-8", "surrogateescape"),
            # Consul stores an empty value as nil and returns it as null.
            "Value": value or None,
            "Flags": flags,
            "LockIndex": lock_index,
            "Session": session,
            "CreateIndex": created,
            "ModifyIndex": modified,
        },
    )


def deleted_key(name: str, index: int) -> bytes:
    """Encode a tombstone, so that blocking queries on the key's prefix notice the deletion."""
    return record(TOMBSTONE, {"Key": name.encode("utf-8", "surrogateescape"), "ModifyIndex": index})


def table_index(table: str, index: int) -> bytes:
    """Encode the index of a table's last change."""
    return record(RecordType.INDEX, {"Key": table, "Value": index})


def _check(check: Raw) -> Raw:
    definition = check.get(b"Definition") or {}
    durations = {
        name: int(parse_duration(text.decode()) * 1e9)
        for name in _DURATIONS
        if isinstance(text := definition.get(name), bytes) and text
    }
    return {**check, b"Definition": {**definition, **durations}}


def _packed(value: Any) -> bytes:  # noqa: ANN401 -- whatever a record has
    packed: bytes = msgpack.packb(value, use_bin_type=False)
    return packed
