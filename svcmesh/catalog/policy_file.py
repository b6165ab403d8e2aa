"""A client agent's copy of the routing policies on disk.

Agents that restart while no server is reachable still answer with their own instances. Without the
policies, they would return instances that those exclude, such as a canary with weight 0.

The saved policies go into the view only. They are not replicated, so they cannot bring back a
policy that was deleted in the meantime.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Kind, RoutingRecord
from svcmesh.catalog.replica.changes import RecordChanged
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.view.view import NO_NODE
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.disk.write_behind import WriteBehindFile

FILE: Final = "routing-policies"
INTERVAL_S: Final = 0.5
"""The pause between writes, and between comparisons of the saved policies with the replica."""
LATE_SERVER_S: Final = 30.0
"""How long a server that returns after the initial sync has to deliver its policies."""

_DECODER: Final = msgspec.msgpack.Decoder(list[RoutingRecord])


class PolicyFile:
    """Saves the routing policies, and applies them after a restart until current ones arrive."""

    def __init__(
        self, disk: GroupCommitter, catalog: Catalog, *, has_server: Callable[[], bool]
    ) -> None:
        self._disk, self._file = disk, WriteBehindFile(disk, FILE)
        self._catalog, self._has_server = catalog, has_server
        self._saved: list[RoutingRecord] = []
        self._unconfirmed: set[str] = set()
        """The names of the saved policies that the replica has neither written nor deleted."""
        self._is_unsaved = asyncio.Event()

    def start(self) -> None:
        """Apply the saved policies. Call this before the catalog receives records."""
        view = self._catalog.view
        self._saved = self._disk.data_dir.load(FILE, _DECODER.decode) or []
        self._unconfirmed = {policy.id for policy in self._saved}
        view.apply(*(_change(policy.id, policy) for policy in self._saved))
        view.routing.listen(lambda _: self._is_unsaved.set())
        self._catalog.readiness.when_ready(lambda: self._compare(is_final=self._is_current()))

    async def await_current(self) -> None:
        """Check the policies loaded from disk against the catalog, and remove the deleted ones.

        Return once each has been confirmed or removed.
        """
        current_s = 0.0
        while self._unconfirmed:
            await asyncio.sleep(INTERVAL_S)
            current_s = current_s + INTERVAL_S if self._is_current() else 0.0
            self._compare(is_final=current_s >= LATE_SERVER_S)

    async def keep_saved(self) -> None:
        """Save changes until canceled."""
        while await self._is_unsaved.wait():
            await self.save()
            await asyncio.sleep(INTERVAL_S)

    async def save(self) -> None:
        """Write the policies if they have changed. Without policies, there is no file."""
        self._is_unsaved.clear()
        policies = [row.record for row in self._catalog.view.routing]
        if policies != self._saved:
            await self._file.save(msgspec.msgpack.encode(policies) if policies else None)
            self._saved = policies

    def _is_current(self) -> bool:
        # A sync alone is not enough: restarted client agents can sync with each other although none
        # of them has the policies.
        return self._catalog.readiness.is_whole and self._has_server()

    def _compare(self, *, is_final: bool) -> None:
        """Remove the loaded policies that the replica has deleted.

        With `is_final`, also remove those for which the replica has no record.
        """
        for name in [*self._unconfirmed]:
            entry = self._catalog.replica.external.winner(RecordKey("", Kind.ROUTING, name))
            if entry is None and not is_final:
                continue
            self._unconfirmed.remove(name)
            if entry is None or entry.body is None:
                self._catalog.view.apply(_change(name, None))


def _change(name: str, new: RoutingRecord | None) -> RecordChanged:
    return RecordChanged(NO_NODE, Kind.ROUTING, name, None, new)
