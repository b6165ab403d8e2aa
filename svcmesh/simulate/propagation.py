"""How changes of the catalog spread: which agents have each, and when the last one had it."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import OwnNode, RecordChanged
from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.views import Views

VERSION: Final = "version"
"""The key of a service's metadata that says which change it is."""


@dataclass(slots=True)
class ServiceChange:
    """A service was registered, changed or deregistered. Seconds are of the simulation."""

    number: int
    node_id: NodeId
    service: str
    is_delete: bool
    began_at: float
    wanted: int
    """Mask of the members that ran then."""
    had: int = 0
    """Mask of those that have had it, or a later one of the same service."""
    last_at: float = 0.0
    """When the latest of `wanted` had it."""


class PropagationTracker:
    """Watches what each replica shows, from outside.

    A service that is gone is not registered again, so its deregistration is its last change.
    """

    def __init__(self, clock: VirtualClock, *, views: Views) -> None:
        self.changes: list[ServiceChange] = []
        self._clock, self._views = clock, views
        self._by_service: dict[tuple[NodeId, str], list[ServiceChange]] = {}
        self._showing: dict[str, int] = {}
        """Masks of the members that show a service now, by its id, which names its host as well."""

    def begin(self, node_id: NodeId, service: str, *, is_delete: bool = False) -> str:
        """A host is about to change a service; the version to put into its metadata."""
        number, now = len(self.changes), self._clock.now
        change = ServiceChange(number, node_id, service, is_delete, now, self._views.running)
        self.changes.append(change)
        self._by_service.setdefault((node_id, service), []).append(change)
        return str(number)

    def note_started(self, viewer: str) -> None:
        """A member's replica begins, with nothing."""
        if self._showing:
            bit = 1 << self._views.number(viewer)
            self._showing = {id_: mask & ~bit for id_, mask in self._showing.items()}

    def note(self, viewer: str, seen: Iterable[RecordChanged]) -> None:
        """A member's replica shows something else than before."""
        bit = 1 << self._views.number(viewer)
        for each in seen:
            self._note(bit, each)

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
            # Its whole node is gone.
            return
        for change in reversed(changes):
            if change.had & bit:
                break
            if change.number <= shown:
                change.had |= bit
                if change.wanted & bit:
                    change.last_at = max(change.last_at, self._clock.now)

    def took_s(self, change: ServiceChange) -> float | None:
        """How long a change took to the last agent that ran then and does now; None: it lacks."""
        missing = change.wanted & self._views.running & ~change.had
        if self._by_service[change.node_id, change.service][-1].is_delete:
            # Who never heard of it before it went has nothing to be told.
            missing &= self._showing.get(change.service, 0)
        return None if missing else max(0.0, change.last_at - change.began_at)
