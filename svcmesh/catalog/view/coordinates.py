"""Network coordinates of nodes, and sorting by estimated round-trip time.

Agents' coordinates arrive by gossip and change with every probe. Readers see a periodically
refreshed snapshot, so that responses and indexes remain valid for a while. The coordinates of
external nodes are stored in their catalog records.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from gossip.serf import distance_s
from gossip.wire.messages import Coordinate
from svcmesh.catalog.view.view import CatalogView

SNAPSHOT_INTERVAL_S: Final = 5.0
"""Interval between refreshes of the agents' coordinates."""


class NodeCoordinates:
    """Network coordinates by node name.

    Agents' coordinates are copied from gossip by `refresh`. It calls the constructor's `moves`
    argument, which returns the name and coordinate of each agent that may have moved since the
    previous call. The coordinate is None if it is unknown.

    Invariant: between calls to `refresh`, results change only if the catalog changes.
    """

    def __init__(
        self, view: CatalogView, *, moves: Callable[[], Iterable[tuple[str, Coordinate | None]]]
    ) -> None:
        self._view, self._moves = view, moves
        self._snapshot: dict[str, tuple[str, Coordinate]] = {}
        """The node name and coordinate, keyed by lowercase name."""

    def refresh(self) -> None:
        """Update the snapshot of coordinates, and wake the view's watches if it changed."""
        has_changed = False
        for name, coordinate in self._moves():
            key, entry = name.lower(), None if coordinate is None else (name, coordinate)
            if self._snapshot.get(key) == entry:
                continue
            has_changed = True
            if entry is None:
                del self._snapshot[key]
            else:
                self._snapshot[key] = entry
        if has_changed:
            self._view.touch_coordinates()

    def of(self, node: str) -> Coordinate | None:
        """Return the coordinate of a node (case-insensitive), or None if it is unknown.

        This includes gossip members that are not in the catalog, such as plain Serf agents.
        """
        row = self._view.node(node)
        if row is not None and not row.is_own:
            return row.body.coordinate
        _, coordinate = self._snapshot.get(node.lower(), ("", None))
        return coordinate

    def all(self) -> list[tuple[str, Coordinate]]:
        """Return (node name, coordinate) for every known coordinate, sorted by name."""
        found = dict(self._snapshot)
        for row in self._view.nodes():
            if not row.is_own and row.body.coordinate is not None:
                found[row.key] = (row.name, row.body.coordinate)
        return [found[key] for key in sorted(found)]


def distance_key(of: Callable[[str], Coordinate | None], near: str) -> Callable[[str], float]:
    """Return a sort key that orders node names by estimated round-trip time to `near`.

    Nodes without a coordinate sort last. If `near` has none, the order is unchanged.
    """
    origin = of(near)

    def distance(node: str) -> float:
        where = of(node)
        return inf if origin is None or where is None else distance_s(origin, where)

    return distance
