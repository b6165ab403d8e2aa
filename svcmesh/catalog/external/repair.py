"""Completes writes to external nodes that were made before earlier writes had arrived.

The last write wins each record, but some writes also affect other records:

- Deregistering a node or a service deletes its older services and checks.
- Registering a service keeps its node, even if an older deregistration arrives afterwards.

Each repair is an ordinary write. It carries the timestamp of the write that it completes, so it
loses to every later write, and any number of agents can make it. The agents that made the
conflicting writes repair at once. Other agents wait for a random time, so that only a few of them
write if those agents are gone. They keep waiting while the write budget delays one of those agents,
because a deregistration can then arrive long before the deletions of its checks.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from random import Random
from typing import Final, NamedTuple

from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeId, NodeRecord
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.markers import deleted_key
from svcmesh.catalog.replica.external.store import ExternalStore
from svcmesh.catalog.view.view import CatalogView

logger = logging.getLogger("agent.catalog")

WAIT_S_MIN: Final = 1.0
WAIT_S_MAX: Final = 5.0
"""The range of the time that an agent leaves a repair to the agents that made the writes."""


class _Repair(NamedTuple):
    key: RecordKey
    body: Body | None
    clock: int
    writers: tuple[NodeId, NodeId]
    """The agents that made the conflicting writes."""


_Suspects = dict[RecordKey, NodeRecord | None]
"""Nodes and services to examine. The value is the node record that a tombstone replaced."""


class ExternalRepair:
    """Examines each change to the external records, and writes the repairs that it needs."""

    def __init__(
        self,
        node_id: NodeId,
        store: ExternalStore,
        view: CatalogView,
        *,
        write: Callable[[RecordKey, Body | None, int], None],
        may_write: Callable[[], bool],
        delayed_writers: Callable[[], set[NodeId]],
    ) -> None:
        """Start observing `store`. `write` publishes a record or tombstone with a timestamp."""
        self._id, self._store, self._view = node_id, store, view
        self._write, self._may_write = write, may_write
        self._delayed_writers = delayed_writers
        self._loop, self._rng = asyncio.get_running_loop(), Random()
        self._new: _Suspects = {}
        self._postponed: _Suspects = {}
        self._soon: asyncio.Handle | None = None
        self._later: asyncio.Handle | None = None
        store.on_stored = self._handle_stored

    def close(self) -> None:
        """Cancel the pending repairs."""
        for handle in (self._soon, self._later):
            if handle is not None:
                handle.cancel()

    def _handle_stored(self, entry: Entry, replaced: Entry | None) -> None:
        key, body = entry.key, entry.body
        if entry.raw is None:
            if (deleted := deleted_key(key)) is not None:
                self._suspect(deleted, None if replaced is None else replaced.body)
        elif key.kind in (Kind.SERVICE, Kind.CHECK) and self._store.has_tombstones:
            owners = [RecordKey(key.node, Kind.NODE, "")]
            if isinstance(body, CheckRecord) and body.service_id:
                owners.append(RecordKey(key.node, Kind.SERVICE, body.service_id))
            for owner in owners:
                deletion = self._store.deletion(owner)
                if deletion is not None and entry.clock < deletion.clock:
                    self._suspect(owner)

    def _suspect(self, key: RecordKey, replaced: Body | None = None) -> None:
        self._new[key] = replaced if isinstance(replaced, NodeRecord) else self._new.get(key)
        if self._soon is None:
            # The view does not have the change yet.
            self._soon = self._loop.call_soon(self._repair_new)

    def _repair_new(self) -> None:
        suspects, self._new, self._soon = self._new, {}, None
        self._repair(suspects, has_waited=False)

    def _repair_postponed(self) -> None:
        suspects, self._postponed, self._later = self._postponed, {}, None
        self._repair(suspects, has_waited=True)

    def _repair(self, suspects: _Suspects, *, has_waited: bool) -> None:
        delayed = self._delayed_writers()
        with self._view.one_step():
            for key, replaced in suspects.items():
                for repair in list(self._repairs(key, replaced)):
                    is_overdue = has_waited and delayed.isdisjoint(repair.writers)
                    is_due = is_overdue or self._id in repair.writers
                    if not (is_due and self._try_write(repair)):
                        self._postponed[key] = replaced or self._postponed.get(key)
        if self._postponed and self._later is None:
            wait_s = self._rng.uniform(WAIT_S_MIN, WAIT_S_MAX)
            self._later = self._loop.call_later(wait_s, self._repair_postponed)

    def _try_write(self, repair: _Repair) -> bool:
        if not self._may_write():
            return False
        try:
            self._write(repair.key, repair.body, repair.clock)
        except CatalogFullError as error:
            logger.debug("cannot update external node %s yet: %s", repair.key.node, error)
            return False
        return True

    def _repairs(self, key: RecordKey, replaced: NodeRecord | None) -> Iterator[_Repair]:
        """Yield the writes that the node or service at `key` needs."""
        node = self._view.external_node(key.node)
        if node is None or (deletion := self._store.deletion(key)) is None:
            return
        if key.kind == Kind.SERVICE:
            services, checks = [], [row.record.id for row in node.checks_by_service.get(key.id, ())]
        else:
            services, checks = list(node.services), list(node.checks)
        # Checks are deleted last, so that no service briefly appears as passing without them.
        for kind, ids in ((Kind.SERVICE, services), (Kind.CHECK, checks)):
            for id_ in ids:
                owned = RecordKey(key.node, kind, id_)
                if (stamp := self._store.stamp(owned)) is None:
                    continue
                writers = (deletion.writer, stamp.writer)
                if stamp.clock < deletion.clock:
                    yield _Repair(owned, None, deletion.clock, writers)
                elif kind is Kind.SERVICE and node.record is None and replaced is not None:
                    yield _Repair(key, replaced, deletion.clock + 1, writers)
                    replaced = None
