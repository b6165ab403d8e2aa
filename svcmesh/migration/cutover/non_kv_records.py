"""Reads the current state of everything in Consul's store except KV entries.

Token and policy listings omit secrets and rules. Those records are reused from the snapshot if
unchanged, and otherwise read individually.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, Protocol

from svcmesh.migration.cutover.consul import AclsDisabledError, ReadResult
from svcmesh.migration.cutover.rollback_records import TRANSIENT
from svcmesh.migration.snapshot.api_records import ApiObject, record_of, records_of_node
from svcmesh.migration.snapshot.kinds import HEADER, RecordType
from svcmesh.migration.snapshot.stream import RawRecord, read_untrusted
from svcmesh.store.forwarding.archive import SnapshotArchive


class Reads(Protocol):
    """A store that can be read through Consul's HTTP API paths."""

    async def get(self, path: str, *flags: str, at: str = "") -> ReadResult:
        """Read `path` from the server on node `at`, or from any server if `at` is empty.

        `flags` are query string parameters.

        Raises:
            ConsulError: The request failed.
        """


ALWAYS_REREAD: Final = frozenset(
    {RecordType.KEY, RecordType.NODE, RecordType.SESSION, RecordType.QUERY}
)
"""Record types that are always read again in full, so the snapshot's copies are not retained."""
READ_INDIVIDUALLY: Final[Mapping[int, tuple[str, str]]] = {
    RecordType.TOKEN: ("token", "AccessorID"),
    RecordType.POLICY: ("policy", "ID"),
}
"""ACL record types whose listings are incomplete, with their API path segment and ID field."""
IN_LISTS: Final[Mapping[int, tuple[str, str]]] = {
    RecordType.ROLE: ("roles", "ID"),
    RecordType.BINDING_RULE: ("binding-rules", "ID"),
    RecordType.AUTH_METHOD: ("auth-methods", "Name"),
}
ACCESS: Final = {**READ_INDIVIDUALLY, **IN_LISTS}
LISTS: Final[Mapping[int, str]] = {RecordType.TOKEN: "tokens", RecordType.POLICY: "policies"}

Known = Mapping[tuple[int, str], RawRecord]
"""Records keyed by type and lowercase ID, or by type and `#N` if they have no ID."""


def records_to_keep(archive: SnapshotArchive) -> dict[tuple[int, str], RawRecord]:
    """Return the ACL records of a Consul snapshot, and those that the API cannot list. Blocks.

    The result includes Consul-only records, which `rollback_records.py` preserves.

    Raises:
        DecodeError: The snapshot is malformed.
    """
    found: dict[tuple[int, str], RawRecord] = {}
    for number, record in enumerate(read_untrusted(archive.file())):
        if record.type == HEADER or record.type in ALWAYS_REREAD | TRANSIENT:
            continue
        id_ = ""
        if record.type in ACCESS:
            _, name = ACCESS[record.type]
            id_ = record.value[name.encode()].decode(errors="replace").lower()
        # A legacy token has no accessor ID and appears in no listing.
        found[record.type, id_ or f"#{number}"] = record
    return found


async def read_non_kv_records(
    consul: Reads, known: Known, *, datacenter: str, at: str
) -> list[RawRecord]:
    """Return all non-KV records from server `at`, reusing those in `known` that are unchanged.

    Raises:
        ConsulError: A request failed.
    """
    found = [record for (_, id_), record in known.items() if id_.startswith("#")]
    nodes, sessions, queries, access = await asyncio.gather(
        consul.get("/v1/internal/ui/nodes", "stale", at=at),
        consul.get("/v1/session/list", "stale", at=at),
        consul.get("/v1/query", "stale", at=at),
        _read_access(consul, known, at),
    )
    for node in nodes.value or ():
        found += records_of_node(node, datacenter)
    found += (record_of(RecordType.SESSION, item) for item in sessions.value or ())
    found += (record_of(RecordType.QUERY, item) for item in queries.value or ())
    return found + access


async def _read_access(consul: Reads, known: Known, at: str) -> list[RawRecord]:
    found: list[RawRecord] = []
    try:
        for kind, (path, _) in IN_LISTS.items():
            listed = await _list(consul, path, at)
            if kind == RecordType.AUTH_METHOD:
                names = [item["Name"] for item in listed]
                listed = await _read_each(consul, "auth-method", names, at)
            found += (record_of(kind, item) for item in listed)
        for kind, (path, name) in READ_INDIVIDUALLY.items():
            new: list[str] = []
            for item in await _list(consul, LISTS[kind], at):
                record = known.get((kind, item[name].lower()))
                if record is not None and record.value[b"ModifyIndex"] == item["ModifyIndex"]:
                    found.append(record)
                elif item[name]:
                    new.append(item[name])
            found += (record_of(kind, item) for item in await _read_each(consul, path, new, at))
    except AclsDisabledError:
        # Keep the snapshot's ACL records: ACLs may have been enabled before and may be again.
        return [record for (_, id_), record in known.items() if not id_.startswith("#")]
    return found


async def _list(consul: Reads, path: str, at: str) -> list[ApiObject]:
    return (await consul.get(f"/v1/acl/{path}", "stale", at=at)).value or []


async def _read_each(consul: Reads, path: str, ids: Iterable[str], at: str) -> list[ApiObject]:
    reads = (consul.get(f"/v1/acl/{path}/{id_}", "stale", at=at) for id_ in ids)
    return [read.value for read in await asyncio.gather(*reads) if read.value is not None]
