"""Finds the nodes whose removed instances cannot count as withdrawn on request. No I/O.

A tombstone has no reason. It shows a request only if its node's agent was running and reachable.
That is not known if:

- the node had failed, and the tombstone is among the changes that were missed meanwhile,
- its agent has restarted without announcing that, or
- an agent with another node ID has replaced it, as after the loss of a disk.
"""

from collections.abc import Iterable
from typing import Final

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import (
    CatalogEffect,
    NodeBound,
    NodeHealthChanged,
    NodeRestarted,
    NodeUnbound,
    RecordsFetched,
)

CATCH_UP_S: Final = 60.0
"""After a node has returned, the changes that were missed arrive within this time."""


class Interruptions:
    def __init__(self) -> None:
        self.restarting: set[str] = set()
        """The IDs of the nodes that have announced a restart. The caller adds them."""
        self._returned_at: dict[NodeId, float] = {}

    def find(self, effects: Iterable[CatalogEffect], *, is_late: bool, now: float) -> set[NodeId]:
        """Return the nodes whose removals among `effects` may not have been requested.

        `is_late` means that even records that were not fetched may be old.
        """
        found, unbound = set[NodeId](), set[NodeId]()
        for effect in effects:
            match effect:
                case NodeHealthChanged(node_id, is_alive=True):
                    self._returned_at[node_id] = now
                case NodeRestarted(node_id) if node_id in self.restarting:
                    self.restarting.remove(node_id)
                case NodeRestarted(node_id):
                    found.add(node_id)
                case NodeUnbound(node_id):
                    self.restarting.discard(node_id)
                    unbound.add(node_id)
                case NodeBound(node_id):
                    found |= unbound - {node_id}
                case RecordsFetched():
                    is_late = True
                case _:
                    pass
        if is_late:
            self._returned_at = {
                node_id: at for node_id, at in self._returned_at.items() if now - at < CATCH_UP_S
            }
            found.update(self._returned_at)
        return found
