"""Imports the routing policies that a client agent of 1.1.0 saved without writers or timestamps.

Any of them may have been deleted since, and only a server can tell. Until the first sync, they are
in the view only. If a server took part in that sync, they are no longer needed. Otherwise they are
published with `IMPORTED_CLOCK`, so that all agents follow them and every real write replaces them.
One that is still in effect when a server is back is deleted, because that server does not have it.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Kind, RoutingRecord
from svcmesh.catalog.replica.changes import RecordChanged
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.policies import IMPORTED_CLOCK
from svcmesh.catalog.view.view import NO_NODE
from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent.catalog")

FILE: Final = "routing-policies"
RETRY_S: Final = 0.5

_DECODER: Final = msgspec.msgpack.Decoder(list[RoutingRecord])


class ImportedPolicies:
    """Imports the file on a client agent, and deletes the imported policies that servers lack."""

    def __init__(
        self,
        disk: GroupCommitter,
        catalog: Catalog,
        *,
        is_server: bool,
        has_server: Callable[[], bool],
    ) -> None:
        self._disk, self._catalog = disk, catalog
        self._is_server, self._has_server = is_server, has_server
        self._loaded: list[RoutingRecord] = []
        self._is_settled = asyncio.Event()
        self._imported: set[str] = set()
        """The names of the imported policies that this agent may have to delete."""
        self._has_imported = asyncio.Event()

    def start(self) -> None:
        """Apply the policies in the file. Call this before the catalog receives records."""
        view = self._catalog.view
        view.routing.listen(self._note_policy)
        for row in view.routing:
            self._note_policy(row.record)
        if not self._is_server:
            self._loaded = self._disk.data_dir.load(FILE, _DECODER.decode) or []
        external = self._catalog.replica.external
        unknown = [one for one in self._loaded if external.winner(_key(one.id)) is None]
        view.apply(*(_change(one.id, one) for one in unknown))
        self._catalog.readiness.when_ready(self._settle)

    async def run(self) -> None:
        """Remove the imported file, then delete the policies that servers lack, until canceled."""
        await self._is_settled.wait()
        if self._loaded:
            # If the disk fails, the next run imports the file again.
            with suppress(StorageError):
                await self._catalog.flush()
                await self._disk.commit({FILE: None})
        while await self._has_imported.wait():
            while self._imported:
                self._delete_imported()
                await asyncio.sleep(RETRY_S)
            self._has_imported.clear()

    def _is_current(self) -> bool:
        return self._catalog.readiness.is_whole and self._has_server()

    def _settle(self) -> None:
        """Publish or remove each policy of the file that the first sync has not replaced."""
        catalog, is_current = self._catalog, bool(self._loaded) and self._is_current()
        for policy in self._loaded:
            entry = catalog.replica.external.winner(_key(policy.id))
            if entry is None and not is_current and self._write(policy.id, policy, IMPORTED_CLOCK):
                continue
            if entry is None or entry.body is None:
                catalog.view.apply(_change(policy.id, None))
        self._is_settled.set()

    def _note_policy(self, policy: RoutingRecord) -> None:
        if self._is_deletable(policy.id):
            self._imported.add(policy.id)
            self._has_imported.set()

    def _is_deletable(self, name: str) -> bool:
        """Return whether this agent is a server, and the policy is an imported one."""
        stamp = self._catalog.replica.external.stamp(_key(name))
        return self._is_server and stamp is not None and stamp.clock == IMPORTED_CLOCK

    def _delete_imported(self) -> None:
        for name in sorted(self._imported):
            if not self._is_deletable(name):
                self._imported.remove(name)
            elif self._write(name, None, IMPORTED_CLOCK + 1):
                self._imported.remove(name)
                logger.info("deleted routing policy %s: only a client agent had saved it", name)

    def _write(self, name: str, policy: RoutingRecord | None, clock: int) -> bool:
        """Publish a policy or its deletion. Return False if the catalog is full."""
        try:
            self._catalog.write_external_at(_key(name), policy, clock)
        except CatalogFullError:
            return False
        return True


def _key(name: str) -> RecordKey:
    return RecordKey("", Kind.ROUTING, name)


def _change(name: str, new: RoutingRecord | None) -> RecordChanged:
    return RecordChanged(NO_NODE, Kind.ROUTING, name, None, new)
