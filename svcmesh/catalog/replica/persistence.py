"""The on-disk encoding of external records and their writers' versions as named values.

A value of None deletes its name. The disk always holds a valid state if changes are written in the
order returned: first records; then versions, which therefore never cover a missing record; and last
the removal of purged tombstones, after the new floor is saved.

`svcmesh/catalog/external_file.py` does the I/O.
"""

from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Any

import msgpack
from msgspec import Struct

from svcmesh.catalog.records import NodeId, Number
from svcmesh.catalog.replica.bodies import decode_body_untrusted
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.fields import Epoch
from svcmesh.catalog.replica.policies import is_policy, is_policy_origin
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted

Changes = Mapping[str, bytes | None]
"""Values by name, in the order in which they are to be written."""

_RECORD, _VERSION = "r", "v"
REASON = "external-on-disk"
_Record = tuple[str, str, str, NodeId, Epoch, Number, Number, bytes | None]
_Version = tuple[NodeId, Epoch, Number, Number]


class SavedVersion(Struct, frozen=True):
    """The persisted replication state of one writer's external records.

    No record is missing up to sequence number `through`. Tombstones up to `floor` may have been
    purged.
    """

    origin: Origin
    through: int
    floor: int

    def pack(self) -> bytes:
        """Encode the version as a journal value."""
        return _pack([*self.origin, self.through, self.floor])


class Unsaved:
    """The external record keys and writers that changed since they were last persisted.

    With `only_policies`, it ignores all but routing policies and the origins that write only those.
    """

    def __init__(self, *, only_policies: bool) -> None:
        self._only_policies = only_policies
        self.keys: dict[RecordKey, None] = {}
        self.origins: dict[Origin, None] = {}
        self.forgotten: dict[RecordKey, None] = {}
        """Keys whose tombstones were purged."""

    def __bool__(self) -> bool:
        return bool(self.keys or self.origins or self.forgotten)

    def add_keys(self, keys: Iterable[RecordKey]) -> None:
        self.keys |= dict.fromkeys(filter(is_policy, keys) if self._only_policies else keys)

    def add_origin(self, origin: Origin) -> None:
        if not self._only_policies or is_policy_origin(origin):
            self.origins[origin] = None

    def add_forgotten(self, origin: Origin, key: RecordKey) -> None:
        """Record that the tombstone at `key`, which `origin` wrote, has been purged."""
        self.add_origin(origin)
        # The tombstone was never persisted, so the disk may still hold the record.
        if key not in self.keys and (not self._only_policies or is_policy(key)):
            self.forgotten[key] = None


def record_name(key: RecordKey) -> str:
    """Return the journal key under which a record is stored."""
    return _name(_RECORD, f"{key.node}\0{key.kind}\0{key.id}")


def version_name(origin: Origin) -> str:
    """Return the journal key under which a writer's `SavedVersion` is stored."""
    return _name(_VERSION, f"{origin.node_id}\0{origin.epoch}")


def pack_record(entry: Entry, origin: Origin) -> bytes:
    """Encode a record or tombstone as a journal value."""
    return _pack([*entry.key, *origin, entry.seq, entry.clock, entry.raw])


def unpack_untrusted(
    values: Iterable[tuple[str, bytes]],
) -> tuple[list[tuple[Origin, Entry]], list[SavedVersion], int]:
    """Decode journal values. Return the records, the versions and the number of bad values.

    Values with other names than those of records and versions are skipped.
    """
    records: list[tuple[Origin, Entry]] = []
    versions: list[SavedVersion] = []
    broken = 0
    for name, value in values:
        try:
            if name.startswith(_VERSION):
                versions.append(_unpack_version(value))
            elif name.startswith(_RECORD):
                records.append(_unpack_record(value))
        except DecodeError:
            broken += 1
    return records, versions, broken


def _name(kind: str, what: str) -> str:
    return kind + blake2b(what.encode("utf-8", "surrogateescape"), digest_size=16).hexdigest()


def _pack(fields: list[object]) -> bytes:
    packed: bytes = msgpack.packb(fields, unicode_errors="surrogateescape")
    return b64encode(packed)


def _unpack(value: bytes, form: Any) -> Any:  # noqa: ANN401 -- as `form` says
    try:
        raw = msgpack.unpackb(b64decode(value, validate=True), unicode_errors="surrogateescape")
    except (Base64Error, ValueError, TypeError, msgpack.UnpackException) as error:
        raise DecodeError(REASON, type(error).__name__) from error
    return read_untrusted(raw, form, REASON)


def _unpack_record(value: bytes) -> tuple[Origin, Entry]:
    node, kind, record_id, node_id, epoch, seq, clock, raw = _unpack(value, _Record)
    body = None if raw is None else decode_body_untrusted(kind, record_id, raw)
    entry = Entry(RecordKey(node, kind, record_id), seq, raw, body, clock)
    return Origin(node_id, epoch), entry


def _unpack_version(value: bytes) -> SavedVersion:
    node_id, epoch, through, floor = _unpack(value, _Version)
    return SavedVersion(Origin(node_id, epoch), through, floor)
