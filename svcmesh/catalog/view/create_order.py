"""Places new service instances after the existing ones, in the order of `CreateIndex`."""

from collections.abc import Iterable
from typing import Final

from svcmesh.catalog.records import CREATE_INDEX_MAX, NodeId
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.loop.bounded_dict import BoundedDict

SERVICES_MAX: Final = 4096


class CreateOrder:
    def __init__(self, view: CatalogView) -> None:
        self._view = view
        self._placed: BoundedDict[str, int] = BoundedDict(SERVICES_MAX)
        """The last number for each service name, which its writer may not have published yet.

        Otherwise, instances that register at once would keep raising their numbers over each other.
        """

    def place(self, node_id: NodeId, service_ids: Iterable[str]) -> dict[str, int]:
        """Return a higher number for each of a node's instances that is not the youngest."""
        raised = {}
        for name, rows in self._by_service(node_id, service_ids).items():
            others = (row for row in self._view.service_rows(name) if row.node is not rows[0].node)
            last = max([self._placed.get(name, 0), *(row.record.create_index for row in others)])
            for row in sorted(rows, key=lambda row: row.record.create_index):
                last = min(max(last + 1, row.record.create_index), CREATE_INDEX_MAX)
                if last != row.record.create_index:
                    raised[row.record.id] = last
            self._placed[name] = last
        return raised

    def hosts(self, node_id: NodeId, service_ids: Iterable[str]) -> set[NodeId | None]:
        """Return the nodes that run the same services as these instances of one node."""
        names = self._by_service(node_id, service_ids)
        return {row.node.node_id for name in names for row in self._view.service_rows(name)}

    def _by_service(self, node_id: NodeId, ids: Iterable[str]) -> dict[str, list[ServiceRow]]:
        node = self._view.node(self._view.node_name(node_id))
        found: dict[str, list[ServiceRow]] = {}
        for row in filter(None, map(node.services.get, dict.fromkeys(ids))) if node else ():
            found.setdefault(row.record.name.lower(), []).append(row)
        return found
