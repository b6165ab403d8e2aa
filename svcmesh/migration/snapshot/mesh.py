"""Converts intentions and configuration entries. `authority.py` converts the mesh CA."""

import time
from typing import Final

import msgpack
from msgspec.structs import replace

from svcmesh.errors import IntentionError
from svcmesh.lib.golang.json_fields import FieldError, JsonFields, is_empty
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted
from svcmesh.mesh.entries import entry_changes
from svcmesh.mesh.records import Intention
from svcmesh.mesh.table import MeshTable
from svcmesh.migration.snapshot.builder import MESH, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import Fields, RawRecord, decode_strings, go_time_ns
from svcmesh.services.definitions.config_entries import KINDS, ProxyDefaults, parse_entry

FREE_FORM: Final = ("Config", "Meta")
"""Fields of a config entry in which an empty value is significant."""


class MeshReader:
    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder

    def add(self, record: RawRecord) -> None:
        if record.type == RecordType.CONFIG_ENTRY:
            self._add_entry(record.value)
            return
        fields, raw = decode_strings(record.value), record.value
        times = go_time_ns(raw[b"CreatedAt"]), go_time_ns(raw[b"UpdatedAt"])
        indexes = fields["CreateIndex"], fields["ModifyIndex"]
        about = fields["SourceName"], fields["DestinationName"], fields["Action"]
        meta = fields["Meta"] or {}
        self._builder.mesh.append(
            Intention(fields["ID"].lower(), *about, fields["Description"], meta, *times, *indexes)
        )

    def finish(self) -> None:
        """Do nothing, because `add` completes the conversion."""

    def _add_entry(self, packed: bytes) -> None:
        """Convert a config entry, encoded as its kind followed by a request that contains it."""
        unpacker = msgpack.Unpacker(raw=True)
        unpacker.feed(packed)
        kind, raw = decode_strings(unpacker.unpack()), unpacker.unpack()[b"Entry"]
        if kind not in KINDS:
            return
        fields = decode_strings(
            unpack_msgpack_untrusted(raw, raw=True) if isinstance(raw, bytes) else raw
        )
        if kind == ProxyDefaults.KIND:
            fields.pop("Protocol", None)  # Consul derives it from `Config`.
        try:
            entry = parse_entry(JsonFields(_in_use(fields)))
        except (FieldError, IntentionError) as error:
            description = f"config entry {kind}/{fields['Name']!r:.100}: {error}"
            raise UnsupportedRecordError(MESH, description) from error
        sources = {source["Name"]: source for source in fields.get("Sources") or ()}
        for record in entry_changes(entry, MeshTable(), now_ns=time.time_ns())[0]:
            kept = {"create_index": fields["CreateIndex"], "modify_index": fields["ModifyIndex"]}
            if isinstance(record, Intention) and (source := sources[record.source]).get("LegacyID"):
                kept |= {"id": source["LegacyID"].lower(), "meta": source.get("LegacyMeta") or {}}
            self._builder.mesh.append(replace(record, **kept))


def _in_use(fields: Fields) -> Fields:
    """Return an entry without the empty fields that Consul writes, including unknown ones."""
    used = {
        name: value for name, value in fields.items() if name in FREE_FORM or not is_empty(value)
    }
    if "Sources" in used:
        used["Sources"] = [_in_use(source) for source in used["Sources"]]
    return used
