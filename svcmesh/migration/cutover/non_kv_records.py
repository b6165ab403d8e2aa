"""All of Consul's store but keys, as it is now: asked for, or known from the snapshot.

Lists of tokens and policies lack what is secret or long, so those that are new are read singly.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, Protocol

from svcmesh.migration.cutover.consul import NoAccessControlError, Read
from svcmesh.migration.cutover.rollback_records import PASSING
from svcmesh.migration.snapshot.api_records import Answer, record_of, records_of_node
from svcmesh.migration.snapshot.kinds import HEADER, RecordType
from svcmesh.migration.snapshot.stream import RawRecord, read_untrusted
from svcmesh.store.forwarding.archive import SnapshotArchive


class Reads(Protocol):
    """A store that is asked by Consul's API."""

    async def get(self, path: str, *flags: str, at: str = "") -> Read:
        """Ask the server of a node, or any; `flags` are parameters without a value.

        Raises:
            ConsulError: It refuses, or does not answer.
        """


ASKED: Final = frozenset({RecordType.KEY, RecordType.NODE, RecordType.SESSION, RecordType.QUERY})
"""Of these, lists say all there is."""
SINGLY: Final[Mapping[int, tuple[str, str]]] = {
    RecordType.TOKEN: ("token", "AccessorID"),
    RecordType.POLICY: ("policy", "ID"),
}
"""Those of access control that lists do not have whole: where one is found, and by what."""
IN_LISTS: Final[Mapping[int, tuple[str, str]]] = {
    RecordType.ROLE: ("roles", "ID"),
    RecordType.BINDING_RULE: ("binding-rules", "ID"),
    RecordType.AUTH_METHOD: ("auth-methods", "Name"),
}
ACCESS: Final = {**SINGLY, **IN_LISTS}
LISTS: Final[Mapping[int, str]] = {RecordType.TOKEN: "tokens", RecordType.POLICY: "policies"}

Known = Mapping[tuple[int, str], RawRecord]
"""By type and id."""


def records_to_keep(archive: SnapshotArchive) -> dict[tuple[int, str], RawRecord]:
    """What of a snapshot of Consul's cannot be had from lists, or may not be; blocking.

    That has no place here is among it, too: `rollback_records.py` keeps it.

    Raises:
        DecodeError: It cannot be read.
    """
    found: dict[tuple[int, str], RawRecord] = {}
    for number, record in enumerate(read_untrusted(archive.file())):
        if record.type == HEADER or record.type in ASKED | PASSING:
            continue
        id_ = ""
        if record.type in ACCESS:
            _, name = ACCESS[record.type]
            id_ = record.value[name.encode()].decode(errors="replace").lower()
        # A token without an id is of an earlier version, and on no list.
        found[record.type, id_ or f"#{number}"] = record
    return found


async def read_others(consul: Reads, known: Known, *, datacenter: str, at: str) -> list[RawRecord]:
    """All records but keys, from the server of a node. What is in `known` is not asked for again.

    Raises:
        ConsulError: It does not answer, or refuses.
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
    found += (record_of(RecordType.SESSION, one) for one in sessions.value or ())
    found += (record_of(RecordType.QUERY, one) for one in queries.value or ())
    return found + access


async def _read_access(consul: Reads, known: Known, at: str) -> list[RawRecord]:
    found: list[RawRecord] = []
    try:
        for kind, (path, _) in IN_LISTS.items():
            listed = await _list(consul, path, at)
            if kind == RecordType.AUTH_METHOD:
                names = [one["Name"] for one in listed]
                listed = await _singly(consul, "auth-method", names, at)
            found += (record_of(kind, one) for one in listed)
        for kind, (path, name) in SINGLY.items():
            new: list[str] = []
            for one in await _list(consul, LISTS[kind], at):
                record = known.get((kind, one[name].lower()))
                if record is not None and record.value[b"ModifyIndex"] == one["ModifyIndex"]:
                    found.append(record)
                elif one[name]:
                    new.append(one[name])
            found += (record_of(kind, one) for one in await _singly(consul, path, new, at))
    except NoAccessControlError:
        # It may have been on before, and count again.
        return [record for (_, id_), record in known.items() if not id_.startswith("#")]
    return found


async def _list(consul: Reads, path: str, at: str) -> list[Answer]:
    return (await consul.get(f"/v1/acl/{path}", "stale", at=at)).value or []


async def _singly(consul: Reads, path: str, ids: Iterable[str], at: str) -> list[Answer]:
    reads = (consul.get(f"/v1/acl/{path}/{id_}", "stale", at=at) for id_ in ids)
    return [read.value for read in await asyncio.gather(*reads) if read.value is not None]
