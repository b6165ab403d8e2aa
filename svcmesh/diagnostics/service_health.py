"""Counts each service's instances by status, and decides whether its name has an answer."""

import time
from collections.abc import Generator, Iterable, Mapping
from functools import cache
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.records import HealthStatus, MeshServiceRecord, is_maintenance
from svcmesh.catalog.view.maintenance import is_in_maintenance
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.sidecars import served_instances
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.outages import Unanswered
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.routing.absence import is_first_start
from svcmesh.routing.default import inherited_by_down_services
from svcmesh.routing.router import ANY_CLIENT, Router
from svcmesh.routing.selectors import is_healthy

ROWS_PER_STEP: Final = 64
PREPARED_QUERY: Final = "prepared query"
"""Stands for the names of a service's prepared queries, which the token may not be able to read."""

# What the checks of an instance or node say, as bits. `enum.Flag` is too slow here.
_WARNING, _CRITICAL, _MAINTENANCE = 1, 2, 4
_BITS: Final[Mapping[str, int]] = {
    HealthStatus.PASSING.value: 0,
    HealthStatus.CRITICAL.value: _CRITICAL,
}


class ServiceHealth(Struct, gc=False):
    """The state of one service, as far as an ACL token can read its instances."""

    passing: int = 0
    warning: int = 0
    critical: int = 0
    maintenance: int = 0
    answers: dict[str, bool] = {}
    """Whether each name has an answer. A tag is listed if it has a policy or failing lookups."""
    outages: tuple[str, ...] = ()
    """The names that have an outage. If the service's own name has one, it stands for all."""
    withdrawn: tuple[str, ...] = ()
    """The names that were withdrawn on request, and are still looked up."""


async def service_health(
    view: CatalogView,
    log: ChangeLog,
    router: Router,
    unanswered: Iterable[Unanswered],
    result_filter: ResultFilter,
) -> dict[str, ServiceHealth]:
    """Return the services with an instance, a policy or an unanswered name, by lowercase name."""
    found = await run_sliced(_count(view, log, result_filter, only_passing=router.only_passing))
    policies = view.routing.named() + await inherited_by_down_services(view, log, router)
    for routed in await router.route_all([*filter(result_filter.policy, policies)], ANY_CLIENT):
        if not routed.is_idle:
            health = found.setdefault(routed.policy.service.lower(), ServiceHealth())
            health.answers[routed.policy.id] = bool(routed.decision.choices)
    for one in sorted(unanswered, key=lambda one: one.name != one.service.lower()):
        if result_filter.service(one.service):
            health = found.setdefault(one.service.lower(), ServiceHealth())
            name = one.name or PREPARED_QUERY
            if one.is_withdrawn:
                health.withdrawn += (name,)
            elif one.service.lower() not in health.outages:
                health.outages += (name,)
            if one.name:
                health.answers[one.name] = False
            if one.departures is not None:
                health.answers.setdefault(one.service.lower(), False)
    return found


def _count(
    view: CatalogView, log: ChangeLog, result_filter: ResultFilter, *, only_passing: bool
) -> Generator[None, None, dict[str, ServiceHealth]]:
    found: dict[str, ServiceHealth] = {}
    may_read, seen = result_filter.instances, 0
    excluded = _CRITICAL | (_WARNING if only_passing else 0)

    @cache
    def bits_of_node(node: NodeRow) -> int:
        return _bits_of(node.node_checks)

    for name in dict.fromkeys(map(str.lower, view.service_tags())):
        health, is_visible, has_answer, has_failure = ServiceHealth(), False, False, False
        for row in [*view.service_rows(name)]:
            seen += 1
            if not seen % ROWS_PER_STEP:
                yield
            if may_read is not None and not may_read(row):
                continue
            is_visible, bits = True, _bits_of(row.checks) | bits_of_node(row.node)
            # `is_in_maintenance` is slow. Only a sidecar can inherit another service's maintenance.
            may_be_planned = bits & _MAINTENANCE or isinstance(row.record, MeshServiceRecord)
            is_planned = bits & _CRITICAL and may_be_planned and is_in_maintenance(row)
            if not bits:
                health.passing += 1
            elif is_planned:
                health.maintenance += 1
            elif bits & _CRITICAL:
                health.critical += 1
            else:
                health.warning += 1
            if not bits & excluded:
                has_answer = True
            elif not has_failure and not is_planned:
                has_failure = not _is_sidecar_of_unhealthy(row, only_passing=only_passing)
        if is_visible:
            health.answers[name] = has_answer
            if has_failure and not (
                has_answer or is_first_start(view, log, name, now_utc=time.time())
            ):
                health.outages = (name,)
            found[name] = health
    return found


def _bits_of(checks: Iterable[CheckRow]) -> int:
    bits = 0
    for check in checks:
        bit = _BITS.get(check.record.status, _WARNING)
        bits |= bit
        if bit == _CRITICAL and is_maintenance(check.record.id):
            bits |= _MAINTENANCE
    return bits


def _is_sidecar_of_unhealthy(row: ServiceRow, *, only_passing: bool) -> bool:
    """Return whether `row` is a sidecar that is down with its service, which has the outage."""
    served = served_instances(row)
    return bool(served) and not all(is_healthy(one, only_passing=only_passing) for one in served)
