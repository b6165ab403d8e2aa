"""Copies Consul's store into a pending restore, and keeps the copy current until the cutover."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from io import BytesIO
from typing import Any, Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.lib.loop.threads import in_thread
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.cutover.keys import Changes, find_changes
from svcmesh.migration.cutover.non_kv_records import read_non_kv_records, records_to_keep
from svcmesh.migration.cutover.rollback_records import RollbackRecords, Voter, consul_only_records
from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.conversion import collect_untrusted, convert_untrusted, state_head
from svcmesh.migration.snapshot.stream import RawRecord
from svcmesh.net.rpc.packing import pack
from svcmesh.store.forwarding import external_records
from svcmesh.store.forwarding.archive import SnapshotArchive, read_archive_untrusted
from svcmesh.store.forwarding.restore import PIECE_BYTES, SnapshotRestore
from svcmesh.store.state.cutover_component import LEFT_KEY
from svcmesh.store.state.records import MODIFY_INDEX
from svcmesh.store.state.snapshot import ENTRIES, GONE, HEAD, LATER, StateReader

ROWS: Final = 500
"""The number of KV rows per msgpack message."""


class StoreCopy:
    """A copy of Consul's store. Call `begin`, `catch_up`, `read_rest`, then `finish`."""

    def __init__(
        self,
        consul: ConsulCluster,
        restore: SnapshotRestore,
        catalog: Catalog,
        *,
        datacenter: str,
        agents: Callable[[], Collection[str]],
        skipped: Collection[str],
    ) -> None:
        """Create an empty copy.

        Args:
            consul: The source cluster.
            restore: Receives the copied state.
            catalog: Receives the external nodes and prepared queries.
            datacenter: The datacenter of both clusters.
            agents: Returns the lowercase names of the nodes that run a svcmesh agent.
            skipped: Categories of unsupported records to omit instead of failing.
        """
        self._consul, self.restore, self._catalog = consul, restore, catalog
        self._datacenter, self._agents, self._skipped = datacenter, agents, skipped
        self.keys: dict[str, int] = {}
        """The modify index of each copied key."""
        self.notes: list[str] = []
        """Warnings about data that is omitted, or behaves differently after the migration."""
        self._index = 0
        """The Consul index up to which all KV changes have been copied."""
        self._known: dict[tuple[int, str], RawRecord] = {}

    async def begin(self) -> None:
        """Download a snapshot from the Consul leader, convert it and stage it for restore.

        Raises:
            ConsulError: The snapshot could not be downloaded.
            ArchiveError: The snapshot is unreadable or contains unsupported records.
            SvcmeshError: The svcmesh servers rejected the data.
        """
        data = await self._consul.snapshot(at=self._consul.leader)
        read = partial(read_archive_untrusted, BytesIO(data))
        with await in_thread(read) as given:
            note, agents = self.notes.append, self._agents()
            convert = partial(
                convert_untrusted, given, self._skipped, agents, note=note, note_dropped=note
            )
            self._known = await in_thread(partial(records_to_keep, given))
            with await in_thread(convert) as state:
                self.keys = await in_thread(partial(_indexes, state))
                self._index = state.meta.index
                external = await in_thread(state.external_records)
                await self.restore.begin()
                await self.restore.add(state.state(PIECE_BYTES))
        # Publish these now, so that they reach all agents before the cutover.
        await external_records.replace_all(self._catalog, external or {})

    async def catch_up(self, *, at: str) -> int:
        """Copy the KV changes made since the last pass, and return their number.

        `at` is the node name of the Consul server to read from.

        Raises:
            ConsulError: A request to Consul failed.
            SvcmeshError: The svcmesh servers rejected the data.
        """
        changes = await find_changes(self._consul, self.keys, self._index, at=at)
        if changes:
            await self.restore.add(_pieces(_pack(changes)))
        for key in changes.deleted:
            del self.keys[key]
        self.keys |= {row[0]: row[MODIFY_INDEX] for row in changes.written}
        self._index = max(self._index, changes.index)
        return len(changes)

    async def read_rest(self, *, at: str) -> list[RawRecord]:
        """Return everything except KV entries, read from the Consul server `at`.

        Raises:
            ConsulError: A request to Consul failed.
        """
        return await read_non_kv_records(
            self._consul, self._known, datacenter=self._datacenter, at=at
        )

    async def finish(self, records: list[RawRecord], *, term: int, voters: Iterable[Voter]) -> None:
        """Complete the copy with the `records` from `read_rest`. This sends no request to Consul.

        Consul's Raft `term` and `voters` are stored too, because a rollback needs them.

        Raises:
            ArchiveError: A record is malformed or unsupported.
            SvcmeshError: The svcmesh servers rejected the data.
        """
        builder = StateBuilder(BytesIO(), self._skipped, self._agents())
        await in_thread(partial(collect_untrusted, records, builder))
        rollback_records = RollbackRecords(
            term, tuple(voters), await in_thread(partial(consul_only_records, records))
        )
        head = {**state_head(builder, self._index), LEFT_KEY: rollback_records.pack()}
        await self.restore.add(_pieces([pack([HEAD, head])]))
        await external_records.replace_all(self._catalog, builder.external)


def _indexes(state: SnapshotArchive) -> dict[str, int]:
    found: dict[str, int] = {}
    reader = StateReader()
    for piece in state.state():
        for kind, rows in reader.feed_untrusted(piece):
            if kind == ENTRIES:
                found.update((row[0], row[MODIFY_INDEX]) for row in rows)
    return found


def _pieces(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for part in chunks:
        for start in range(0, len(part), PIECE_BYTES):
            yield part[start : start + PIECE_BYTES]


def _pack(found: Changes) -> Iterator[bytes]:
    yield from _packed(GONE, found.deleted)
    yield from _packed(LATER, found.written)


def _packed(kind: str, rows: Sequence[Any]) -> Iterator[bytes]:
    for start in range(0, len(rows), ROWS):
        yield pack([kind, rows[start : start + ROWS]])
