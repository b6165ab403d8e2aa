"""Works out which services a mesh change affects, so that only their sidecars are updated."""

from collections.abc import Callable
from typing import Final

from svcmesh.acl.token_sync import NOTHING
from svcmesh.lib.loop.watches import WatchRegistry
from svcmesh.mesh.records import Intention, Key
from svcmesh.mesh.state import MeshState
from svcmesh.services.definitions.config_entries import ALL, ServiceIntentions

_ALL_SERVICES: Final = ALL


class AffectedServices:
    """Notifies watchers of mesh changes that affect a given destination service."""

    def __init__(self, known: MeshState) -> None:
        self._known = known
        self._watches: WatchRegistry[str] = WatchRegistry()
        self._revision = NOTHING
        self._destinations: dict[Key, str] = {}
        """Each intention's destination at the last notification."""
        self._on_mesh_change()

    def watch(self, service: str, on_change: Callable[[], None]) -> Callable[[], object]:
        """Call `on_change` once, at the next mesh change that may affect connections to `service`.

        Return a function that cancels the watch.
        """
        return self._watches.watch((service.lower(), _ALL_SERVICES), on_change)

    def _on_mesh_change(self) -> None:
        self._known.watch(self._on_mesh_change)
        table = self._known.table
        if table.revision == self._revision:
            # The table may have been replaced, or may have become unavailable.
            self._watches.fire((_ALL_SERVICES,))
            return
        changed = table.changed_since(self._revision)
        self._revision = table.revision
        if changed is None:
            found = (one for one in table.every() if isinstance(one, Intention))
            self._destinations = {("intention", one.id): one.destination for one in found}
            self._watches.fire((_ALL_SERVICES,))
            return
        affected = dict[str, None]()
        for key in changed:
            before, record = self._destinations.pop(key, None), table.get(key)
            if isinstance(record, Intention):
                self._destinations[key] = record.destination
                affected[record.destination] = None
            elif before is None and not key[1].startswith(f"{ServiceIntentions.KIND}/"):
                # The CA or a configuration entry changed, which can affect any service.
                affected[_ALL_SERVICES] = None
            if before is not None:
                affected[before] = None
        self._watches.fire(dict.fromkeys(map(str.lower, affected)))
