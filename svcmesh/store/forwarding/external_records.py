"""Saves external nodes, prepared queries and routing policies in snapshots, and restores them.

These records live in the catalog, not in the Raft store, and no agent would register them again in
a new cluster. They are stored in the snapshot header, where the state machine and older releases
ignore them. The agent that restores the snapshot publishes them.
"""

from collections.abc import Generator, Iterable, Mapping
from itertools import islice
from typing import Any, Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Body, Kind
from svcmesh.catalog.replica.bodies import decode_body_untrusted, encode_body
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.time_slicing import collect, run_sliced

HEAD_KEY: Final = "external"

RECORDS_PER_STEP: Final = 50
"""A few milliseconds of work. Watchers are woken once per batch."""

OTHER: Final = "Services and checks of nodes without an agent"
SHOWN: Final[dict[str, str]] = {
    Kind.QUERY: "Prepared queries",
    Kind.ROUTING: "Routing policies",
    Kind.NODE: "Nodes without an agent",
    Kind.SERVICE: OTHER,
}

IN_ORDER: Final = (Kind.ROUTING, Kind.NODE, Kind.CHECK, Kind.SERVICE, Kind.QUERY)
"""The publishing order.

Routing policies and checks precede services, so that no service is briefly served without them.
"""

Row = list[Any]
"""Node, kind, ID and packed record."""


async def pack(records: Iterable[tuple[RecordKey, Body]]) -> list[Row]:
    """Encode external catalog records as [node, kind, ID, body] rows for a snapshot header."""
    return await collect([*key, encode_body(body)] for key, body in records)


def unpack_untrusted(rows: object) -> dict[RecordKey, Body]:
    """Decode the external records in a snapshot header.

    Raises:
        DecodeError: The rows are malformed.
    """
    found: dict[RecordKey, Body] = {}
    for row in rows if isinstance(rows, list) else [rows]:
        match row:
            case [str() as node, str() as kind, str() as record_id, bytes() as raw]:
                body = decode_body_untrusted(kind, record_id, raw)
                if body is not None:
                    found[RecordKey(node, kind, record_id)] = body
            case _:
                raise DecodeError("external-records", "expected [node, kind, ID, packed record]")
    return found


async def replace_all(catalog: Catalog, wanted: Mapping[RecordKey, Body]) -> None:
    """Replace all of the catalog's external records with `wanted`.

    Records that look unchanged are written too, so that they win over writes that have not arrived.
    """
    present = dict(await collect(catalog.external_records()))
    await write_all(catalog, wanted, present.keys() - wanted.keys())


async def write_all(
    catalog: Catalog, wanted: Mapping[RecordKey, Body], deleted: Iterable[RecordKey]
) -> None:
    """Delete the external records in `deleted`, then write those in `wanted`."""

    def changes() -> Generator[None, None, None]:
        for key in deleted:
            catalog.delete_external(key.node, Kind(key.kind), key.id)
            yield
        for kind in IN_ORDER:
            records = ((key.node, body) for key, body in wanted.items() if key.kind == kind)
            while batch := list(islice(records, RECORDS_PER_STEP)):
                catalog.put_all_external(batch)
                yield

    await run_sliced(changes())


def count(rows: Iterable[Row]) -> list[tuple[str, int, int]]:
    """Return (label, count, size in bytes) for each type of external record in `rows`."""
    sizes: dict[str, list[int]] = {noun: [] for noun in SHOWN.values()}
    for _, kind, _, raw in rows:
        sizes[SHOWN.get(kind, OTHER)].append(len(raw))
    return [(noun, len(each), sum(each)) for noun, each in sizes.items() if each]
