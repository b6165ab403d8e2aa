"""Measures how long each catalog change takes to reach all simulated agents."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode, RecordChanged
from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.views import Views

VERSION: Final = "version"
"""The service metadata key that holds the number of the change."""


@dataclass(slots=True)
class ServiceChange:
    """One registration, update or deregistration of a service. Times are simulated seconds."""

    number: int
    node_id: NodeId
    service: str
    is_delete: bool
    began_at: float
    wanted: int
    """Bitmask of the members that were running when the change was made."""
    had: int = 0
    """Bitmask of the members that have received this or a later change of the service."""
    last_at: float = 0.0
    """When the latest member of `wanted` received the change."""


class PropagationTracker:
    """Tracks which simulated replicas have received each service change.

    A deregistered service is never registered again, so its deregistration is its last change.
    """

    def __init__(self, clock: VirtualClock, *, views: Views) -> None:
        self.changes: list[ServiceChange] = []
        self._clock, self._views = clock, views
        self._by_service: dict[tuple[NodeId, str], list[ServiceChange]] = {}
        self._showing: dict[str, int] = {}
        """For each service ID (unique across hosts), a bitmask of the members that have it."""

    def begin(self, node_id: NodeId, service: str, *, is_delete: bool = False) -> str:
        """Start tracking a service change, and return the version to put in its metadata."""
        number, now = len(self.changes), self._clock.now
        change = ServiceChange(number, node_id, service, is_delete, now, self._views.running)
        self.changes.append(change)
        self._by_service.setdefault((node_id, service), []).append(change)
        return str(number)

    def note_started(self, viewer: str) -> None:
        """Record that a member's replica has started empty."""
        if self._showing:
            bit = 1 << self._views.number(viewer)
            self._showing = {id_: mask & ~bit for id_, mask in self._showing.items()}

    def note(self, viewer: str, seen: Iterable[RecordChanged]) -> None:
        """Record the changes that a member's replica has applied."""
        bit = 1 << self._views.number(viewer)
        for change in seen:
            self._note(bit, change)

    def _note(self, bit: int, seen: RecordChanged) -> None:
        owner, body = seen.owner, seen.new
        if not isinstance(owner, OwnNode):
            return
        changes = self._by_service[owner.node_id, seen.id]
        showing = self._showing.get(seen.id, 0)
        self._showing[seen.id] = showing & ~bit if body is None else showing | bit
        if isinstance(body, ServiceRecord):
            shown = int(body.meta[VERSION])
        elif changes[-1].is_delete:
            shown = changes[-1].number
        else:
            # The record disappeared because its node was removed.
            return
        for change in reversed(changes):
            if change.had & bit:
                break
            if change.number <= shown:
                change.had |= bit
                if change.wanted & bit:
                    change.last_at = max(change.last_at, self._clock.now)

    def took_s(self, change: ServiceChange) -> float | None:
        """Return how long the change took to reach all agents, or None if one is missing it.

        Only agents that were running at the time of the change and are running now are required.
        """
        missing = change.wanted & self._views.running & ~change.had
        if self._by_service[change.node_id, change.service][-1].is_delete:
            # An agent that never had the service does not need its deregistration.
            missing &= self._showing.get(change.service, 0)
        return None if missing else max(0.0, change.last_at - change.began_at)
