"""Writes the entries of `config_entries.bootstrap` that are missing from the store."""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.mesh.entries import entry_changes, entry_json
from svcmesh.mesh.records import Record, key_of
from svcmesh.mesh.serving import MeshStore
from svcmesh.services.definitions.entry_definition import EntryDefinition

logger = logging.getLogger("mesh")

POLL_S: Final = 1.0
RETRY_S: Final = 60.0


async def write_missing(
    store: MeshStore, configured: Callable[[], Sequence[EntryDefinition]]
) -> None:
    """Write the missing entries when this server becomes the leader or a reload changes them.

    Existing entries are not overwritten. This runs until canceled.
    """
    written: Sequence[EntryDefinition] = ()
    while True:
        entries = configured() if store.is_leader else ()
        if not entries or entries == written:
            written = entries
            await asyncio.sleep(POLL_S)
            continue
        try:
            await _write(store, entries)
            written = entries
        except SvcmeshError as error:
            logger.warning("cannot write config_entries.bootstrap: %s", error)
            await asyncio.sleep(RETRY_S)


async def _write(store: MeshStore, entries: Sequence[EntryDefinition]) -> None:
    table, missing = await store.read(), list[Record]()
    for entry in entries:
        if entry_json(table, entry.KIND, entry.name) is None:
            missing += entry_changes(entry, table, now_ns=time.time_ns())[0]
    if missing:
        stored = {key: table.get(key) for key in map(key_of, missing)}
        seen = [(key, 0 if one is None else one.modify_index) for key, one in stored.items()]
        await store.change(missing, seen=seen)
