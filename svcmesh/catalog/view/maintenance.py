"""Decides what is in maintenance, for everything that reports, counts or logs a failing check."""

from collections.abc import Callable, Iterable

from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.sidecars import served_instances


def maintenance_of(
    service_id: str, served_ids: Iterable[str], critical_ids: Callable[[str], Iterable[str]]
) -> list[str]:
    """Return the IDs of the checks that put an instance or a node into maintenance.

    An empty service ID means the node. `critical_ids` returns the critical checks for a service ID
    on that node. A sidecar is also in maintenance if all the instances in `served_ids` are.
    """

    def own(one: str) -> list[str]:
        return [*filter(is_maintenance, critical_ids(one))]

    if found := own(service_id) + (own("") if service_id else []):
        return found
    served = [*map(own, served_ids)]
    return [check_id for ids in served for check_id in ids] if all(served) else []


def maintenance_checks(node: NodeRow, service_id: str = "") -> list[str]:
    """Apply `maintenance_of` to a node of the catalog view, or to one of its instances."""

    def critical_ids(one: str) -> Iterable[str]:
        records = (check.record for check in node.checks_by_service.get(one, ()))
        return (record.id for record in records if record.status == HealthStatus.CRITICAL)

    served = served_instances(row) if (row := node.services.get(service_id)) else ()
    return maintenance_of(service_id, (one.record.id for one in served), critical_ids)


def is_in_maintenance(row: ServiceRow) -> bool:
    return bool(maintenance_checks(row.node, row.record.id))


def is_planned(check: CheckRow) -> bool:
    """Return whether the instance or node that a check belongs to is in maintenance."""
    return bool(maintenance_checks(check.node, check.record.service_id))
