"""Maps configuration entries to stored records. No I/O.

A `service-intentions` entry is stored as the individual intentions of its destination.
"""

from uuid import uuid4

from msgspec.structs import replace

from svcmesh.mesh.records import ConfigEntry, Intention, Key, Record, key_of
from svcmesh.mesh.table import MeshTable
from svcmesh.services.definitions.config_entries import INTENTIONS, EntryDefinition


def entry_changes(
    entry: EntryDefinition, table: MeshTable, *, now_ns: int
) -> tuple[list[Record], list[Key]]:
    """Return the records to write and the keys to delete in order to store `entry`."""
    if entry.kind != INTENTIONS:
        stored = table.entry_spellings(entry.kind, entry.name)
        replaced = [key_of(one) for one in stored if one.name != entry.name]
        return [ConfigEntry(entry.kind, entry.name, entry.fields)], replaced
    written, retained_ids = list[Record](), set[str]()
    for source in entry.fields["Sources"]:
        before = table.between(source["Name"], entry.name)
        intention = Intention(
            str(uuid4()) if before is None else before.id,
            source["Name"],
            entry.name,
            source["Action"],
            source["Description"],
            entry.fields.get("Meta") or ({} if before is None else before.meta),
            created_ns_utc=now_ns if before is None else before.created_ns_utc,
            updated_ns_utc=now_ns,
        )
        retained_ids.add(intention.id)
        is_same = before is not None and intention == replace(
            before, updated_ns_utc=now_ns, create_index=0, modify_index=0
        )
        if not is_same:
            written.append(intention)
    return written, [
        key_of(one) for one in intentions_to(table, entry.name) if one.id not in retained_ids
    ]


def entry_keys(table: MeshTable, kind: str, name: str) -> list[Key]:
    """Return the keys of the records that store a configuration entry."""
    if kind == INTENTIONS:
        return [key_of(one) for one in intentions_to(table, name)]
    return [key_of(one) for one in table.entry_spellings(kind, name)]


def intentions_to(table: MeshTable, destination: str) -> list[Intention]:
    """Return the intentions with exactly this destination, without wildcard matching."""
    found = table.about(destination=destination)
    return [one for one in found if one.destination.lower() == destination.lower()]
