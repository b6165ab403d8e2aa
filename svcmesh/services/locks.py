"""Serializes the changes to each local service, and lets withdrawals overtake them.

A registration holds its service's lock until it is on disk. A deregistration or maintenance must
take effect even if the disk hangs, so it takes no lock. It cancels the earlier changes that would
undo it instead, with the same result as if they had finished first.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from svcmesh.lib.disk.data_dir import FileChanges
from svcmesh.services.definitions.mesh import SIDECAR


class PendingChange:
    """A request that holds a service's lock, or waits for it."""

    def __init__(self, service_id: str, removed_check: str | None) -> None:
        self.service_id = service_id
        self.removed_check = removed_check
        """The ID of the check that the request removes. None once that removal is canceled."""
        self.plans: dict[str, FileChanges] = {}
        """The files that the request is writing, by the ID of their service."""
        self.deregistered: set[str] = set()
        """The IDs of the services that were deregistered since the request began."""

    def is_canceled(self, service_id: str) -> bool:
        """Return whether the request must no longer write this service or its checks."""
        return service_id in self.deregistered or self.service_id in self.deregistered


class _Queue:
    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.changes: dict[PendingChange, None] = {}


class ServiceLocks:
    """One lock for each service and its sidecar, and one for each check of the node.

    Changes to different services run concurrently and share an fsync.
    """

    def __init__(self) -> None:
        self._queues: WeakValueDictionary[str, _Queue] = WeakValueDictionary()

    @asynccontextmanager
    async def hold(
        self, service_id: str, check_id: str = "", *, removes_check: bool = False
    ) -> AsyncIterator[PendingChange]:
        """Hold the lock of a service, or of the node check `check_id` if `service_id` is empty."""
        queue = self._queue(service_id or check_id)
        change = PendingChange(service_id, check_id if removes_check else None)
        queue.changes[change] = None
        try:
            async with queue.lock:
                yield change
        finally:
            del queue.changes[change]

    def cancel_registrations(self, service_ids: Iterable[str]) -> FileChanges:
        """Cancel the pending changes to these services, and return the removal of their files."""
        removal = FileChanges()
        for service_id in service_ids:
            for change in self._queue(service_id).changes:
                change.deregistered.add(service_id)
                for owner in filter(change.is_canceled, change.plans):
                    # In reverse order, so that a crash never leaves a service without its checks.
                    removal |= dict.fromkeys(reversed(change.plans[owner]))
        return removal

    def cancel_removals(self, service_id: str, check_id: str) -> bool:
        """Cancel the pending removals of a check, and return whether there were any."""
        changes = self._queue(service_id or check_id).changes
        removals = [change for change in changes if change.removed_check == check_id]
        for change in removals:
            change.removed_check = None
        return bool(removals)

    def _queue(self, name: str) -> _Queue:
        return self._queues.setdefault(name.removesuffix(SIDECAR), _Queue())
