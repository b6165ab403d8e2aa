"""Finds the nodes whose removed instances cannot count as withdrawn on request. No I/O.

A tombstone does not say why an instance was removed. It counts as a requested removal only if the
node's agent was running and reachable. That is not known if:

- the node had failed, and the tombstone is among the changes that were missed meanwhile,
- its agent has restarted without announcing that, or
- an agent with another node ID has replaced it, as after the loss of a disk.
"""

from collections import OrderedDict
from collections.abc import Iterable, Set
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
        self._returned_at: OrderedDict[NodeId, float] = OrderedDict()
        """When each node that had failed returned, oldest first."""

    @property
    def has_returned(self) -> bool:
        """Whether a failed node has returned recently, so that `find` may report it at any call."""
        return bool(self._returned_at)

    def find(self, effects: Iterable[CatalogEffect], *, is_late: bool, now: float) -> Set[NodeId]:
        """Return the nodes whose removals among `effects` may not have been requested.

        `is_late` means that any record may be one that was missed, not only a fetched one. The
        result is valid until the next call.
        """
        found, unbound = set[NodeId](), set[NodeId]()
        for effect in effects:
            match effect:
                case NodeHealthChanged(node_id, is_alive=True):
                    self._returned_at[node_id] = now
                    self._returned_at.move_to_end(node_id)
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
        while self._returned_at and now - next(iter(self._returned_at.values())) >= CATCH_UP_S:
            self._returned_at.popitem(last=False)
        if not is_late:
            return found
        # This runs for every message, and thousands of nodes can return at once, so avoid a copy.
        return found | self._returned_at.keys() if found else self._returned_at.keys()
