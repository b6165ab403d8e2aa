"""Figures for the cluster overview: instance counts per service, and the last backup time."""

import re
from collections import Counter
from collections.abc import Generator, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from dnsserver.names import CONNECT
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.detectors.backups import SERVICE as BACKUPS
from svcmesh.queries.failover import has_failover
from svcmesh.queries.selection import Selection

STEP: Final = 200
"""Number of services to count before yielding to the event loop."""
_FILE: Final = re.compile(r"svcmesh-(\d{4}-\d\d-\d\dT\d{6})Z\.snap")
"""Matches the snapshot file name in the output of the snapshot agent's check."""


class ServiceCount(NamedTuple):
    """The instance counts of one service."""

    name: str
    instances: int
    out: int
    """Number of instances with a critical service or node check."""


def count_instances(
    view: CatalogView, result_filter: ResultFilter
) -> Generator[None, None, dict[str, int]]:
    """Count the instances of each visible service, in time slices (`lib/loop/time_slicing.py`)."""
    found, is_visible = dict[str, int](), result_filter.instances
    for number, name in enumerate(result_filter.by_service(view.service_tags())):
        if number % STEP == 0:
            yield
        rows = view.service_rows(name)
        if visible := len(rows) if is_visible is None else sum(map(is_visible, rows)):
            found[name] = visible
    return found


def queries_failing_over(
    view: CatalogView, result_filter: ResultFilter
) -> Generator[None, None, list[str]]:
    """List the visible prepared queries that have a name, a failover and no local instance."""
    found = []
    for row in tuple(view.queries):
        yield
        query = row.record
        if row.is_template or not (query.name and has_failover(query)):
            continue
        selection = Selection.of(query)
        instances = view.service_rows(selection.service)
        if any(one.is_shown and selection.matches(one) for one in instances):
            continue
        may_read = result_filter.queries
        service = query.service.removeprefix(CONNECT)
        if (may_read is None or may_read(row)) and result_filter.service(service):
            found.append(query.name)
    return sorted(found)


def with_failures(view: CatalogView, instances: Iterable[tuple[str, int]]) -> list[ServiceCount]:
    """Return a `ServiceCount` for each (service name, instance count) pair in `instances`."""
    out = Counter(row.record.name for row in _critical_instances(view))
    return [ServiceCount(name, count, min(count, out[name])) for name, count in instances]


def _critical_instances(view: CatalogView) -> set[ServiceRow]:
    rows = set[ServiceRow]()
    for check in view.checks_in_state(HealthStatus.CRITICAL):
        services = check.node.services
        if not check.record.service_id:
            rows.update(services.values())
        elif (row := services.get(check.record.service_id)) is not None:
            rows.add(row)
    return rows


def last_backup_utc(view: CatalogView, result_filter: ResultFilter) -> float | None:
    """Return the time of the latest snapshot that a snapshot agent reports, or None."""
    rows = filter(result_filter.instances, view.service_rows(BACKUPS))
    outputs = " ".join(check.record.output for row in rows for check in row.checks)
    for text in sorted(_FILE.findall(outputs), reverse=True):
        with suppress(ValueError):  # A check's output can be any text.
            return datetime.strptime(text, "%Y-%m-%dT%H%M%S").replace(tzinfo=UTC).timestamp()
    return None
