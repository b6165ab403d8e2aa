"""The table of routing policies, by name. No I/O. `svcmesh.routing` evaluates the policies."""

from collections.abc import Callable, Iterator, KeysView

from msgspec import Struct

from svcmesh.catalog.records import RoutingRecord


class RoutingRow(Struct, frozen=True):
    """A routing policy with its create and modify indexes."""

    record: RoutingRecord
    create_index: int
    modify_index: int


class RoutingTable:
    """Routing policies by name. Only `CatalogView` modifies the table."""

    def __init__(self) -> None:
        self._by_name: dict[str, RoutingRow] = {}
        self._by_service: dict[str, dict[str | None, RoutingRecord]] = {}
        """The policies by lowercase service name, then by tag."""
        self._listeners: list[Callable[[RoutingRecord], None]] = []

    def __len__(self) -> int:
        return len(self._by_name)

    def __iter__(self) -> Iterator[RoutingRow]:
        """Iterate over the policies that exist now, sorted by name."""
        return iter([self._by_name[name] for name in sorted(self._by_name)])

    @property
    def services(self) -> KeysView[str]:
        """A live view of the lowercase names of the services that have a policy."""
        return self._by_service.keys()

    def row(self, name: str) -> RoutingRow | None:
        """Return the row of the policy `[TAG.]SERVICE` (case-insensitive), or None."""
        return self._by_name.get(name.lower())

    def get(self, name: str) -> RoutingRecord | None:
        """Return the policy `[TAG.]SERVICE` (case-insensitive), or None."""
        row = self.row(name)
        return None if row is None else row.record

    def find(self, service: str, tag: str | None) -> RoutingRecord | None:
        """Return the policy for a service and tag (case-insensitive), or None."""
        by_tag = self._by_service.get(service.lower())
        return None if by_tag is None else by_tag.get(tag and tag.lower())

    def tags(self, service: str) -> list[str]:
        """Return the sorted tags of a service (case-insensitive) that have a policy."""
        return sorted(filter(None, self._by_service.get(service.lower(), ())))

    def listen(self, on_change: Callable[[RoutingRecord], None]) -> None:
        """Call `on_change` with each policy that is written or deleted, from now on."""
        self._listeners.append(on_change)

    def put(self, record: RoutingRecord, *, index: int) -> None:
        """Add or replace a policy."""
        old = self._by_name.get(record.id)
        self._by_name[record.id] = RoutingRow(record, old.create_index if old else index, index)
        self._by_service.setdefault(record.service.lower(), {})[record.tag] = record
        self._notify(record)

    def remove(self, name: str) -> None:
        """Remove a policy, if it exists."""
        if (row := self._by_name.pop(name, None)) is None:
            return
        service = row.record.service.lower()
        del self._by_service[service][row.record.tag]
        if not self._by_service[service]:
            del self._by_service[service]
        self._notify(row.record)

    def _notify(self, record: RoutingRecord) -> None:
        for listener in self._listeners:
            listener(record)
