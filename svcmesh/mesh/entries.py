"""Maps configuration entries to stored records, and back. No I/O.

A `service-intentions` entry is stored as the individual intentions of its destination, which the
intentions API can change too. A `ConfigEntry` beside them, the header, holds the rest of the entry:
its `Meta` and the order of its sources. Intentions that were never written as an entry have none
until one of them is removed.
"""

from typing import Any, Final
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from svcmesh.mesh.records import ConfigEntry, Intention, Key, Record, key_of
from svcmesh.mesh.table import MeshTable
from svcmesh.services.definitions.config_entries import (
    GLOBAL,
    KINDS,
    ProxyDefaults,
    ServiceDefaults,
    ServiceIntentions,
)
from svcmesh.services.definitions.entry_definition import EntryDefinition

INTENTIONS: Final = ServiceIntentions.KIND
ORDER: Final = "Order"
"""The field of a header that lists the lowercase source names."""


def find_entry[Entry: EntryDefinition](
    table: MeshTable, kind: type[Entry], name: str
) -> Entry | None:
    """Return the stored entry of `kind` for `name`. For intentions, use `intentions_to`.

    Fields that this version does not know are ignored. Return None if there is no such entry, or if
    a field has the wrong type, which the API never stores.
    """
    stored = table.entry(kind.KIND, name)
    if stored is None:
        return None
    try:
        return msgspec.convert(stored.fields | {"Name": stored.name}, kind)
    except msgspec.ValidationError:
        return None


def entry_changes(
    entry: EntryDefinition, table: MeshTable, *, now_ns: int
) -> tuple[list[Record], list[Key]]:
    """Return the records to write and the keys to delete in order to store `entry`."""
    if isinstance(entry, ServiceIntentions):
        written, retained = _intention_changes(entry, table, now_ns=now_ns)
    else:
        written = [ConfigEntry(entry.KIND, entry.name, entry.stored_fields())]
        retained = {key_of(written[0])}
    stored = entry_keys(table, entry.KIND, entry.name)
    return written, [key for key in stored if key not in retained]


def _intention_changes(
    entry: ServiceIntentions, table: MeshTable, *, now_ns: int
) -> tuple[list[Record], set[Key]]:
    """Return the records to write for `entry`, and the keys of all its records, changed or not.

    The records to write are the new or changed intentions, followed by a config entry that holds
    the order of the sources and the metadata.
    """
    order = [source.name.lower() for source in entry.sources]
    header = ConfigEntry(INTENTIONS, entry.name, {ORDER: order, "Meta": entry.meta})
    changed, keys = list[Record](), {key_of(header)}
    for source in entry.sources:
        before = table.between(source.name, entry.name)
        intention = Intention(
            str(uuid4()) if before is None else before.id,
            source.name,
            entry.name,
            source.action,
            source.description,
            entry.meta,
            created_ns_utc=now_ns if before is None else before.created_ns_utc,
            updated_ns_utc=now_ns,
        )
        keys.add(key_of(intention))
        if before is None or intention != replace(
            before, updated_ns_utc=now_ns, create_index=0, modify_index=0
        ):
            changed.append(intention)
    return [*changed, header], keys


def entry_keys(table: MeshTable, kind: str, name: str) -> list[Key]:
    """Return the keys to delete in order to remove a configuration entry."""
    return [*map(key_of, _records(table, kind, name))]


def stored_spellings(table: MeshTable, kind: str, name: str) -> set[str]:
    """Return the names, equal to `name` except for case, under which an entry is stored."""
    return {
        record.destination if isinstance(record, Intention) else record.name
        for record in _records(table, kind, name)
    }


def _records(table: MeshTable, kind: str, name: str) -> list[Intention | ConfigEntry]:
    intentions = intentions_to(table, name) if kind == INTENTIONS else []
    return [*intentions, *table.entry_spellings(kind, name)]


def source_removal(table: MeshTable, intention: Intention) -> tuple[list[Record], list[Key]]:
    """Return the records to write and the keys to delete to take `intention` out of its entry.

    The header is written, which raises the entry's modify index, or deleted with the last source.
    """
    entry = entry_json(table, INTENTIONS, intention.destination)
    if entry is None or len(entry["Sources"]) == 1:
        return [], entry_keys(table, INTENTIONS, intention.destination)
    order = [one["Name"].lower() for one in entry["Sources"] if one["Name"] != intention.source]
    before = table.entry(INTENTIONS, intention.destination)
    name = entry["Name"] if before is None else before.name
    header = ConfigEntry(INTENTIONS, name, {ORDER: order, "Meta": entry.get("Meta", {})})
    return [header], [key_of(intention)]


def intentions_to(table: MeshTable, destination: str) -> list[Intention]:
    """Return the intentions with exactly this destination, without wildcard matching."""
    found = table.about(destination=destination)
    return [one for one in found if one.destination.lower() == destination.lower()]


def entry_names(table: MeshTable, kind: str) -> list[str]:
    """Return the sorted names for which `entry_json` may find an entry of `kind`."""
    names = [entry.name for entry in table.entries(kind)]
    if kind != INTENTIONS:
        return names
    names += [intention.destination for intention in table.intentions()]
    return sorted({name.lower(): name for name in names}.values())


def entry_json(table: MeshTable, kind: str, name: str) -> dict[str, Any] | None:
    """Return a configuration entry as the HTTP API shows it, or None if it does not exist."""
    entry = table.entry(kind, name)
    if kind == INTENTIONS:
        return _intentions_json(intentions_to(table, name), entry)
    if entry is None:
        return None
    empty = KINDS[kind].SHOWN_IF_EMPTY
    indexes = {"CreateIndex": entry.create_index, "ModifyIndex": entry.modify_index}
    return {"Kind": kind, "Name": entry.name, **entry.fields, **empty} | entry.fields | indexes


def _intentions_json(
    intentions: list[Intention], header: ConfigEntry | None
) -> dict[str, Any] | None:
    if header is not None and _is_orphaned(header, intentions):
        header = None
    stored: list[Intention | ConfigEntry] = [*intentions]
    if header is not None:
        stored.append(header)
        positions = {source: position for position, source in enumerate(header.fields[ORDER])}
        intentions = sorted(
            intentions,
            key=lambda one: (-one.precedence, positions.get(one.source.lower(), len(positions))),
        )
        name, meta = header.name, header.fields["Meta"]
    elif intentions:
        name, meta = intentions[0].destination, intentions[0].meta
        meta = meta if all(intention.meta == meta for intention in intentions) else {}
    else:
        return None
    return {
        "Kind": INTENTIONS,
        "Name": name,
        "Sources": [_source_json(intention) for intention in intentions],
        **({"Meta": meta} if meta else {}),
        "CreateIndex": min(record.create_index for record in stored),
        "ModifyIndex": max(record.modify_index for record in stored),
    }


def _is_orphaned(header: ConfigEntry, intentions: list[Intention]) -> bool:
    """Return whether a stored `service-intentions` entry has lost all its original intentions.

    Concurrent deletions leave such a `header` behind, as do servers of earlier releases.
    """
    return bool(header.fields[ORDER]) and all(
        intention.create_index > header.modify_index for intention in intentions
    )


def _source_json(intention: Intention) -> dict[str, Any]:
    return {
        "Name": intention.source,
        "Action": intention.action,
        "Description": intention.description,
        "Precedence": intention.precedence,
        "Type": "consul",
    }


def merged_proxy(table: MeshTable, proxy: dict[str, Any]) -> dict[str, Any]:
    """Return the `Proxy` of a registration, completed by the config entries that apply to it."""
    defaults = _defaults_of(table, proxy["DestinationServiceName"])
    merged = proxy | {name: value for name, value in defaults.items() if not proxy.get(name)}
    if "Config" in defaults:
        merged["Config"] = defaults["Config"] | proxy.get("Config", {})
    if "Upstreams" in proxy:
        merged["Upstreams"] = [_merged_upstream(table, one) for one in proxy["Upstreams"]]
    return merged


def _merged_upstream(table: MeshTable, upstream: dict[str, Any]) -> dict[str, Any]:
    config = _defaults_of(table, upstream["DestinationName"]).get("Config", {})
    if upstream["DestinationType"] != "service" or "protocol" not in config:
        return upstream
    return upstream | {"Config": {"protocol": config["protocol"], **upstream.get("Config", {})}}


def _defaults_of(table: MeshTable, service: str) -> dict[str, Any]:
    """Return the proxy fields that `service-defaults`, or else `proxy-defaults`, set."""
    fields: dict[str, Any] = {}
    entries = table.entry(ProxyDefaults.KIND, GLOBAL), table.entry(ServiceDefaults.KIND, service)
    for entry in filter(None, entries):
        fields |= {name: value for name, value in entry.fields.items() if value and name != "Meta"}
    if protocol := fields.pop("Protocol", ""):
        fields["Config"] = fields.get("Config", {}) | {"protocol": protocol}
    return fields
