"""A view whose changes are tracked."""

from types import SimpleNamespace

from msgspec.structs import replace

from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.history.change_tracker import ChangeTracker
from svcmesh.catalog.history.interruptions import Arrival
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    RecordChanged,
)
from tests.svcmesh.catalog.view.nodes import check, node, put, view_with

WEB, DB = ServiceRecord("web", "Web", tags=("blue",)), ExternalNode("db")
PASSING, PENDING = check("passing", "web"), check("critical", "web")
FAILING = replace(PENDING, output="refused", deregister_after_s=60)
JOINED, LEFT = NodeBound("a", "a", is_alive=True), NodeUnbound("a")
DOWN, UP = (NodeHealthChanged("a", is_alive) for is_alive in (False, True))


class History:
    """The history of the agent `a`, which has synced the healthy instance `WEB` on its node."""

    def __init__(self, *steps):
        self.log, self.now_utc = ChangeLog(started_utc=100), 100
        self.start()
        self.run(*steps)

    def start(self):
        self._view, self._records, self._arrival = view_with(), {}, Arrival()
        stamp = SimpleNamespace(writer="a")
        self.tracker = ChangeTracker(self.log, self._view, stamp_of=lambda _: stamp)
        self.run(JOINED, put(node("a")), put(WEB), is_synced=False)

    def run(self, *steps, is_synced=True):
        """Apply changes. A number is a pause in seconds, and an `Arrival` applies from then on."""
        for step in steps:
            if isinstance(step, int | float):
                self.now_utc += step
            elif isinstance(step, Arrival):
                self._arrival = step
            else:
                self._apply(step, is_synced)

    def _apply(self, change, is_synced):
        if isinstance(change, RecordChanged):
            key = change.owner, change.kind, change.id
            change, self._records[key] = replace(change, old=self._records.get(key)), change.new
        self._view.apply(change)
        self.tracker.note(change, is_synced=is_synced, now_utc=self.now_utc, arrival=self._arrival)

    def last_of(self, service_id="web"):
        return self.log.last(("a", "s", service_id))

    def reported(self):
        return [f"{one.what} {one.old}>{one.new}".rstrip(" >") for one in self.log.latest()][::-1]
