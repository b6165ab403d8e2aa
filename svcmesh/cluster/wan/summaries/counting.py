"""Counts the total and healthy instances of each service in the local catalog."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.health import instance_status
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView


class ServiceCount(NamedTuple):
    """The instance counts of one service."""

    instances: int
    healthy: int
    """Instances with no critical service or node check."""


NONE: Final = ServiceCount(0, 0)


class ServiceCounts:
    """Maintains instance counts incrementally, at a constant cost per changed instance."""

    def __init__(self, view: CatalogView) -> None:
        """Count the instances in `view` and subscribe to its changes."""
        self._health: dict[ServiceRow, tuple[str, bool]] = {}
        """Each counted instance's service name, and whether the instance is healthy."""
        self._counts: dict[str, ServiceCount] = {}
        self._changed: dict[str, ServiceCount] = {}
        """The services whose counts differ from those at the last `take_changed`, with the latter.

        Most servers never call that method, so a service that came and went must leave no entry.
        """
        self._on_change((row for node in view.nodes() for row in node.services.values()), ())
        view.listen(self._on_change)

    def all(self) -> Mapping[str, ServiceCount]:
        """Return the counts of all services that have instances, by lowercase name."""
        return self._counts

    def of(self, name: str) -> ServiceCount:
        """Return the counts of the service with this lowercase name, or zeros."""
        return self._counts.get(name, NONE)

    @property
    def has_changed(self) -> bool:
        """Whether any service's counts have changed since the last `take_changed`."""
        return bool(self._changed)

    def take_changed(self) -> list[str]:
        """Return the services whose counts have changed since the last call."""
        changed, self._changed = list(self._changed), {}
        return changed

    def _on_change(self, rows: Iterable[ServiceRow], _: Iterable[str]) -> None:
        for row in rows:
            name = row.record.name.lower()
            after = (name, instance_status(row) != HealthStatus.CRITICAL) if row.is_shown else None
            before = self._health.get(row)
            if before == after:
                continue
            if before is not None:
                self._add(before, -1)
                del self._health[row]
            if after is not None:
                self._add(after, 1)
                self._health[row] = after

    def _add(self, what: tuple[str, bool], number: int) -> None:
        name, is_healthy = what
        old = self.of(name)
        new = ServiceCount(old.instances + number, old.healthy + number * is_healthy)
        if new.instances:
            self._counts[name] = new
        else:
            del self._counts[name]
        if self._changed.setdefault(name, old) == new:
            del self._changed[name]
