"""Converts service mesh records. The CA is preserved, so old and new sidecars trust each other."""

import time
from typing import Any, Final

import msgpack
from msgspec.structs import replace

from svcmesh.errors import IntentionError, SvcmeshError
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.lib.golang.json_fields import FieldError, JsonFields, is_empty
from svcmesh.mesh.ca_config import parse_config
from svcmesh.mesh.entries import entry_changes
from svcmesh.mesh.records import SETTINGS, CertificateAuthority, Intention, Root
from svcmesh.mesh.table import MeshTable
from svcmesh.migration.snapshot.builder import MESH, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import Fields, RawRecord, decode_strings, go_time_ns
from svcmesh.services.definitions.config_entries import KINDS, PROXY, parse_entry

FREE_FORM: Final = ("Config", "Meta")
"""Fields of a config entry in which an empty value is significant."""


class Reader:
    """Converts intentions, config entries and CA records. The CA is assembled in `finish`."""

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._roots: list[tuple[bool, Root]] = []
        """Each root, with whether it is the active one."""
        self._keys: dict[str, str] = {}
        """Private keys by root certificate."""
        self._cluster_id, self._settings = "", dict(SETTINGS)
        self._indexes, self._config = (1, 1), ""

    def add(self, record: RawRecord) -> None:
        if record.type == RecordType.CONFIG_ENTRY:
            self._add_entry(record.value)
            return
        fields, raw = decode_strings(record.value), record.value
        match record.type:
            case RecordType.INTENTION:
                times = go_time_ns(raw[b"CreatedAt"]), go_time_ns(raw[b"UpdatedAt"])
                indexes = fields["CreateIndex"], fields["ModifyIndex"]
                about = fields["SourceName"], fields["DestinationName"], fields["Action"]
                meta = fields["Meta"] or {}
                found = Intention(
                    fields["ID"].lower(), *about, fields["Description"], meta, *times, *indexes
                )
                self._builder.mesh.append(found)
            case RecordType.CA_ROOT:
                self._roots.append((fields["Active"], self._root(fields, raw)))
            case RecordType.CA_KEY:
                self._keys[fields["RootCert"].strip()] = fields["PrivateKey"]
            case _:
                self._cluster_id = fields["ClusterID"]
                self._indexes = fields["CreateIndex"], fields["ModifyIndex"]
                given = fields["Config"] or {}
                self._settings |= {name: str(given[name]) for name in SETTINGS if given.get(name)}
                self._config = _written_config(given)

    def finish(self) -> None:
        """Build the certificate authority from the collected roots, key and settings.

        If the snapshot lacks the active root's private key, as with the Vault provider, the CA is
        omitted, and svcmesh later creates a new one.
        """
        self._roots.sort(key=lambda pair: not pair[0])
        if not self._roots or not self._roots[0][0] or not self._cluster_id:
            return
        roots = tuple(root for _, root in self._roots)
        key = self._keys.get(roots[0].certificate.strip(), "")
        if key:
            authority = CertificateAuthority(
                self._cluster_id, roots, key, self._settings, *self._indexes, config=self._config
            )
            self._builder.mesh.append(authority)

    def _root(self, fields: Fields, raw: Any) -> Root:  # noqa: ANN401 -- msgpack
        rotated_out_ns = go_time_ns(raw[b"RotatedOutAt"]) if raw.get(b"RotatedOutAt") else 0
        life_s = parse_duration(self._settings["LeafCertTTL"])
        return Root(
            fields["ID"],
            fields["Name"],
            fields["RootCert"],
            fields["SerialNumber"],
            fields["SigningKeyID"],
            fields.get("PrivateKeyType") or "ec",
            fields.get("PrivateKeyBits") or 256,
            go_time_ns(raw[b"NotBefore"]) // 1_000_000_000,
            go_time_ns(raw[b"NotAfter"]) // 1_000_000_000,
            last_leaf_ends_s_utc=int(rotated_out_ns / 1e9 + life_s) if rotated_out_ns else 0,
        )

    def _add_entry(self, packed: bytes) -> None:
        """Convert a config entry, encoded as its kind followed by a request that contains it."""
        unpacker = msgpack.Unpacker(raw=True)
        unpacker.feed(packed)
        kind, raw = decode_strings(unpacker.unpack()), unpacker.unpack()[b"Entry"]
        if kind not in KINDS:
            return
        fields = decode_strings(msgpack.unpackb(raw, raw=True) if isinstance(raw, bytes) else raw)
        if kind == PROXY:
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


def _written_config(given: Fields) -> str:
    """Return the CA's `Config` in the form that svcmesh stores, or "" if that is not possible.

    The configuration of another provider, such as Vault, does not apply to the built-in CA.
    """
    try:
        return parse_config(given).public_json
    except (SvcmeshError, TypeError):
        return ""
