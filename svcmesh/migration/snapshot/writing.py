"""A state as Consul's servers read it: the other way round of `stream.py`."""

from base64 import b64decode
from typing import Any, Final

import msgpack

from svcmesh.lib.golang.formats import parse_duration
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import Raw, RawRecord
from svcmesh.store.state import Row

TOMBSTONE: Final = 5
_DURATIONS: Final = (b"Interval", b"Timeout", b"DeregisterCriticalServiceAfter")
"""Of the definition of a check, which the API has as texts."""


def header(index: int) -> bytes:
    """How a state begins."""
    return _packed({"LastIndex": index})


def record(type_: int, value: Any) -> bytes:  # noqa: ANN401 -- whatever a record has
    """A record of any type."""
    return bytes([type_]) + _packed(value)


def record_of_answer(one: RawRecord) -> bytes:
    """A record that was made of what the API answers (`api_records.py`)."""
    value: Raw = one.value
    if one.type == RecordType.NODE and value[b"Check"] is not None:
        value = {**value, b"Check": _check(value[b"Check"])}
    if isinstance(digest := value.get(b"Hash"), bytes):
        value = {**value, b"Hash": b64decode(digest)}
    return record(one.type, value)


def key(row: Row) -> bytes:
    """A key with all that belongs to it."""
    name, value, flags, lock_index, session, created, modified = row
    return record(
        RecordType.KEY,
        {
            "Key": name.encode("utf-8", "surrogateescape"),
            # An empty one is none for Consul, and shown so.
            "Value": value or None,
            "Flags": flags,
            "LockIndex": lock_index,
            "Session": session,
            "CreateIndex": created,
            "ModifyIndex": modified,
        },
    )


def deleted_key(name: str, index: int) -> bytes:
    """That there was a key: who waits for a change of its folder has to hear of it."""
    return record(TOMBSTONE, {"Key": name.encode("utf-8", "surrogateescape"), "ModifyIndex": index})


def table_index(table: str, index: int) -> bytes:
    """When a table was changed last."""
    return record(RecordType.INDEX, {"Key": table, "Value": index})


def _check(check: Raw) -> Raw:
    definition = check.get(b"Definition") or {}
    durations = {
        name: int(parse_duration(text.decode()) * 1e9)
        for name in _DURATIONS
        if isinstance(text := definition.get(name), bytes) and text
    }
    return {**check, b"Definition": {**definition, **durations}}


def _packed(value: Any) -> bytes:  # noqa: ANN401 -- likewise
    packed: bytes = msgpack.packb(value, use_bin_type=False)
    return packed
