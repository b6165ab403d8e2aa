"""Counts each service's instances by status, and decides whether its name has an answer."""

from collections.abc import Generator, Iterable
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.catalog.view.health import instance_status, is_served
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.outages import Unanswered
from svcmesh.diagnostics.sidecars import served_instances
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.routing.router import Caller, Router
from svcmesh.routing.selectors import is_healthy

ROWS_PER_STEP: Final = 64
_PASSING: Final = HealthStatus.PASSING.value


class ServiceHealth(Struct, gc=False):
    """The state of one service, as far as an ACL token can read its instances."""

    passing: int = 0
    warning: int = 0
    critical: int = 0
    maintenance: int = 0
    is_outage: bool = False
    """Whether all instances have failed, or one of the names is in use and has no answer."""
    answers: dict[str, bool] = {}
    """Whether each name has an answer: the service's own, and any with a policy or an outage."""


async def service_health(
    view: CatalogView, router: Router, unanswered: Iterable[Unanswered], result_filter: ResultFilter
) -> dict[str, ServiceHealth]:
    """Return the services that have an instance, a policy or an outage, by lowercase name."""
    found = await run_sliced(_count(view, result_filter, only_passing=router.only_passing))
    policies = [row.record for row in view.routing if result_filter.policy(row.record)]
    for routed in await router.route_all(policies, Caller()):
        health = found.setdefault(routed.policy.service.lower(), ServiceHealth())
        health.answers[routed.policy.id] = bool(routed.decision.choices)
    for one in unanswered:
        if result_filter.service(one.service):
            health = found.setdefault(one.service.lower(), ServiceHealth())
            health.is_outage, health.answers[one.name] = True, False
    return found


def _count(
    view: CatalogView, result_filter: ResultFilter, *, only_passing: bool
) -> Generator[None, None, dict[str, ServiceHealth]]:
    found: dict[str, ServiceHealth] = {}
    may_read, seen = result_filter.instances, 0
    for name in dict.fromkeys(map(str.lower, view.service_tags())):
        health, is_visible, has_answer, has_failure = ServiceHealth(), False, False, False
        for row in [*view.service_rows(name)]:
            seen += 1
            if not seen % ROWS_PER_STEP:
                yield
            if may_read is not None and not may_read(row):
                continue
            is_visible = True
            checks = row.checks + row.node.node_checks
            failing = [one.record for one in checks if one.record.status != _PASSING]
            if not failing:
                health.passing += 1
                has_answer = True
                continue
            status = instance_status(row)
            if status is not HealthStatus.CRITICAL:
                health.warning += 1
            elif any(is_maintenance(check.id) for check in failing):
                health.maintenance += 1
            else:
                health.critical += 1
            has_answer = has_answer or is_served(status, only_passing=only_passing)
            has_failure = has_failure or _has_failed(row, only_passing=only_passing)
        if is_visible:
            health.answers[name], health.is_outage = has_answer, has_failure and not has_answer
            found[name] = health
    return found


def _has_failed(row: ServiceRow, *, only_passing: bool) -> bool:
    """Return whether an instance is down, other than by maintenance or as its service's sidecar."""
    if not all(is_healthy(one, only_passing=only_passing) for one in served_instances(row)):
        return False
    for checks in row.checks, row.node.node_checks:
        records = (one.record for one in checks)
        if ids := [
            one.id for one in records if not is_served(one.status, only_passing=only_passing)
        ]:
            return not all(map(is_maintenance, ids))
    return False
