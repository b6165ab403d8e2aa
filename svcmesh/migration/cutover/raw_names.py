"""Recovers KV key names that contain invalid UTF-8.

Consul's JSON replaces each invalid byte with the Unicode replacement character, but its URL paths
accept any bytes. Keys that the copy already has are read by their real names. A new name is found
byte by byte with prefix queries.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from svcmesh.net.http.encoding import REPLACEMENT_CHAR, replace_surrogates
from svcmesh.store.state import Row

_BYTES: Final = (*(chr(0xDC00 + byte) for byte in range(0x80, 0x100)), REPLACEMENT_CHAR)
"""Everything that a replacement character can stand for, including itself."""


async def find_rows(
    lossy: Mapping[str, Iterable[int]],
    copied: Mapping[str, int],
    read: Callable[[str], Awaitable[Row | None]],
    has_prefix: Callable[[str], Awaitable[bool]],
) -> dict[str, Row | None]:
    """Re-read the keys with invalid UTF-8 names that may have changed.

    Return their rows by real name, with None for deleted keys.

    Args:
        lossy: For each name as Consul's JSON shows it, the modify indexes of the matching keys.
        copied: The modify index of each key in the copy.
        read: Reads one key by its real name.
        has_prefix: Returns whether any key starts with the given prefix.
    """
    known: dict[str, list[str]] = {}
    for name in copied if lossy else ():
        if not name.isascii() and REPLACEMENT_CHAR in (lossy_name := replace_surrogates(name)):
            known.setdefault(lossy_name, []).append(name)
    found: dict[str, Row | None] = {}
    for lossy_name, indexes in lossy.items():
        names, current = known.get(lossy_name, []), sorted(indexes)
        if sorted(copied[name] for name in names) == current:
            continue
        rows = dict(zip(names, await asyncio.gather(*map(read, names)), strict=True))
        if len(list(filter(None, rows.values()))) < len(current):
            for name in await _candidate_names(lossy_name, has_prefix):
                if (row := await read(name)) is not None:
                    rows[name] = row
        found |= rows
    return found


async def _candidate_names(
    lossy_name: str, has_prefix: Callable[[str], Awaitable[bool]]
) -> list[str]:
    """Return the expansions of `lossy_name` that are a prefix of at least one existing key."""
    first, *rest = lossy_name.split(REPLACEMENT_CHAR)
    heads = [first]
    for part in rest:
        tried = [f"{head}{byte}{part}" for head in heads for byte in _BYTES]
        exists = await asyncio.gather(*map(has_prefix, tried))
        heads = [name for name, is_present in zip(tried, exists, strict=True) if is_present]
    return heads
