"""Keys whose names have bytes that are no UTF-8: Consul's JSON has the same mark for each of them.

By a path it takes any bytes. So it is asked for names that the copy has, and for a new one byte by
byte: does any key begin so?
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from svcmesh.net.http.encoding import MARK, marked
from svcmesh.store.state import Row

_BYTES: Final = (*(chr(0xDC00 + byte) for byte in range(0x80, 0x100)), MARK)
"""What a mark may stand for, itself included."""


async def find_rows(
    shown: Mapping[str, Iterable[int]],
    copied: Mapping[str, int],
    read: Callable[[str], Awaitable[Row | None]],
    begins_any: Callable[[str], Awaitable[bool]],
) -> dict[str, Row | None]:
    """What has become of keys of which one has changed, by their whole names; None: gone.

    Args:
        shown: Names with marks, and the indexes of all keys that are shown so.
        copied: The keys that the copy has, and the index of each.
        read: Gives a key.
        begins_any: Says whether the name of any key begins so.
    """
    known: dict[str, list[str]] = {}
    for name in copied if shown else ():
        if not name.isascii() and MARK in (mark := marked(name)):
            known.setdefault(mark, []).append(name)
    found: dict[str, Row | None] = {}
    for mark, indexes in shown.items():
        names, there = known.get(mark, []), sorted(indexes)
        if sorted(copied[name] for name in names) == there:
            continue
        rows = dict(zip(names, await asyncio.gather(*map(read, names)), strict=True))
        if len(list(filter(None, rows.values()))) < len(there):
            for name in await _spell(mark, begins_any):
                if (row := await read(name)) is not None:
                    rows[name] = row
        found |= rows
    return found


async def _spell(mark: str, begins_any: Callable[[str], Awaitable[bool]]) -> list[str]:
    """What may be shown so: as far as it goes, keys begin with it."""
    begun, *rest = mark.split(MARK)
    heads = [begun]
    for part in rest:
        tried = [f"{head}{byte}{part}" for head in heads for byte in _BYTES]
        there = await asyncio.gather(*map(begins_any, tried))
        heads = [one for one, is_there in zip(tried, there, strict=True) if is_there]
    return heads
