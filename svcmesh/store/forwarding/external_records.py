"""What a snapshot file has besides the consistent store: nodes without an agent, prepared queries.

All agents have them, and nobody else would bring them back into a cluster that was founded anew.
They are in the head of the state, where releases that do not know them read over them; the state
machine does too. Whoever restores the file publishes them.
"""

from collections.abc import Generator, Iterable, Mapping
from itertools import islice
from typing import Any, Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Body, Kind
from svcmesh.catalog.replica.bodies import decode_body_untrusted, encode_body
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.time_slicing import collect, in_turns

HEAD_KEY: Final = "external"

RECORDS_PER_STEP: Final = 50
"""Some milliseconds' work; who waits for a change is woken once for all of them."""

OTHER: Final = "Services and checks of nodes without an agent"
SHOWN: Final[dict[str, str]] = {
    Kind.QUERY: "Prepared queries",
    Kind.NODE: "Nodes without an agent",
    Kind.SERVICE: OTHER,
}

IN_ORDER: Final = (Kind.NODE, Kind.CHECK, Kind.SERVICE, Kind.QUERY)
"""How they are published: what is on a node has somewhere to be, and no service is there without
its checks, and so passing."""

Row = list[Any]
"""Node, kind, id, packed record."""


async def pack(records: Iterable[tuple[RecordKey, Body]]) -> list[Row]:
    """For the head of a state."""
    return await collect([*key, encode_body(body)] for key, body in records)


def unpack_untrusted(rows: object) -> dict[RecordKey, Body]:
    """From the head of a state.

    Raises:
        DecodeError: It is none of `pack`.
    """
    found: dict[RecordKey, Body] = {}
    for row in rows if isinstance(rows, list) else [rows]:
        match row:
            case [str() as node, str() as kind, str() as record_id, bytes() as raw]:
                body = decode_body_untrusted(kind, record_id, raw)
                if body is not None:
                    found[RecordKey(node, kind, record_id)] = body
            case _:
                raise DecodeError("external-records", "a record of another shape")
    return found


async def replace_all(catalog: Catalog, wanted: Mapping[RecordKey, Body]) -> None:
    """Make these the only ones."""
    present = dict(await collect(catalog.external_records()))

    def changes() -> Generator[None, None, None]:
        for key in present.keys() - wanted.keys():
            catalog.delete_external(key.node, Kind(key.kind), key.id)
            yield
        for kind in IN_ORDER:
            news = (
                (key.node, body)
                for key, body in wanted.items()
                if key.kind == kind and present.get(key) != body
            )
            while together := list(islice(news, RECORDS_PER_STEP)):
                catalog.put_all_external(together)
                yield

    await in_turns(changes())


def count(rows: Iterable[Row]) -> list[tuple[str, int, int]]:
    """What there is, how many of it, and how many bytes they take."""
    sizes: dict[str, list[int]] = {what: [] for what in SHOWN.values()}
    for _, kind, _, raw in rows:
        sizes[SHOWN.get(kind, OTHER)].append(len(raw))
    return [(what, len(each), sum(each)) for what, each in sizes.items() if each]
