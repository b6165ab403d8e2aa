"""Tracks the gaps in this agent's contact with other nodes, for `removals.py`. No I/O.

A removal counts as requested only if the node's agent was running and reachable. The node is
*interrupted*, so that this is not known, if:

- the node had failed, and the tombstone is among the changes that were missed meanwhile,
- its agent has restarted without announcing that, or
- an agent with another node ID has replaced it, as after the loss of a disk.
"""

from collections import OrderedDict
from collections.abc import Container, Iterable, Sequence, Set
from math import inf
from typing import Final, NamedTuple

from svcmesh.catalog.history.change_entries import Delay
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
PAUSE_S: Final = 10.0
"""The catalog is active every few seconds, so a longer gap means that the process was paused."""


class Arrival(NamedTuple):
    """How a batch of changes reached this agent."""

    delay: Delay = Delay.NONE
    interrupted: Container[str] = ()
    """The IDs of the interrupted nodes."""


ON_TIME: Final = Arrival()


class Interruptions:
    def __init__(self) -> None:
        self.restarting: set[str] = set()
        """The IDs of the nodes that have announced a restart. The caller adds them."""
        self._returned_at: OrderedDict[NodeId, float] = OrderedDict()
        """When each node that had failed returned, oldest first."""
        self._active_utc, self._resumed_at = inf, -inf

    def arrival(
        self, events: Sequence[CatalogEffect], *, is_relayed: bool, now: float, now_utc: float
    ) -> Arrival:
        """Describe the changes that come with `events`. Call this for every batch of effects."""
        # The monotonic clock stops while a host is suspended.
        if now_utc - self._active_utc > PAUSE_S:
            self._resumed_at = now
        self._active_utc = now_utc
        delay = Delay.FETCHED if events and RecordsFetched() in events else Delay.NONE
        if now - self._resumed_at < CATCH_UP_S:
            delay = Delay.OUT_OF_CONTACT
        if not (events or self._returned_at or delay):
            return ON_TIME
        # Relays also carry the records that a peer has fetched from a returning node.
        return Arrival(delay, self.find(events, is_late=is_relayed, now=now))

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
