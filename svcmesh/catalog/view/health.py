"""Health and selection of service instances and nodes, by Consul's rules."""

from collections.abc import Mapping
from typing import Final

from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.rows import NodeRow, ServiceRow

_KNOWN_STATUSES: Final = frozenset(HealthStatus)
_PASSING: Final = HealthStatus.PASSING.value


def instance_status(row: ServiceRow) -> HealthStatus | None:
    """Return the worst status of the instance's and its node's checks; passing if none.

    Returns None if no check is critical but an external check has a nonstandard status.
    """
    statuses = {check.record.status for check in row.all_checks()}
    if HealthStatus.CRITICAL in statuses:
        return HealthStatus.CRITICAL
    if not statuses <= _KNOWN_STATUSES:
        return None
    return HealthStatus.WARNING if HealthStatus.WARNING in statuses else HealthStatus.PASSING


def is_passing(row: ServiceRow) -> bool:
    """Return whether every check of the instance and of its node is passing."""
    for check in row.all_checks():  # noqa: SIM110 -- `all` with a generator is much slower
        if check.record.status != _PASSING:
            return False
    return True


def is_served(status: str | None, *, only_passing: bool) -> bool:
    """Return whether DNS returns an instance that has this status, or a check with this status."""
    return status == HealthStatus.PASSING if only_passing else status != HealthStatus.CRITICAL


def has_tags(row: ServiceRow, tags: tuple[str, ...]) -> bool:
    """Return whether the instance has all of `tags`, which must be lowercase."""
    return not tags or {*map(str.lower, row.record.tags)}.issuperset(tags)


def has_node_meta(node: NodeRow, wanted: Mapping[str, str]) -> bool:
    """Return whether the node's metadata contains all key-value pairs in `wanted`."""
    if not wanted:
        return True
    meta = node.body.meta
    return all(meta.get(key) == value for key, value in wanted.items())
