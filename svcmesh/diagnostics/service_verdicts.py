"""The state of a service and its reason, as the web UI shows them. No I/O.

As in DNS, names that differ only in case are one service.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import DEFAULT_POLICY
from svcmesh.catalog.view.health import is_passing
from svcmesh.catalog.view.maintenance import is_in_maintenance
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.sidecars import served_instances
from svcmesh.diagnostics.problems import Cause, Problem, Severity, Subject, subject_label
from svcmesh.lib.phrases import format_count
from svcmesh.routing.names import split_name
from svcmesh.routing.selectors import is_healthy

HEALTHY: Final = "healthy"
HIDDEN: Final = "hidden"
"""The service has no problem, but DNS cannot return any of its instances."""
UNKNOWN: Final = "unknown"
"""The caller can read none of the service's instances."""

_RANKS: Final = {severity: rank for rank, severity in enumerate(Severity)}
_WITHOUT_ANSWER: Final = (Severity.OUTAGE, Severity.WITHDRAWN)


class ServiceStatus(Struct, gc=False):
    status: str
    """A `Severity`, or one of the three constants above."""
    reason: str = ""
    cause: Cause | None = None
    healthy_count: int = 0
    """The number of instances whose checks let DNS return them."""
    obstacle: str = ""
    """Why DNS could return no instance even if all were healthy, or empty."""


class ServiceVerdicts:
    """Gives each service the state of the worst of the `problems` that concern it.

    `obstacle_of` returns why DNS cannot return an instance whatever its health, or "".
    """

    def __init__(
        self,
        problems: Sequence[Problem],
        obstacle_of: Callable[[ServiceRow], str],
        *,
        only_passing: bool,
    ) -> None:
        self._obstacle_of, self._only_passing = obstacle_of, only_passing
        self._problems: dict[str, Problem] = {}
        # Of two that are equally severe, a service's own problem says more than its host's.
        for one in sorted(problems, key=lambda one: (_RANKS[one.severity], not _own_service(one))):
            for name in filter(None, (_own_service(one), *one.services)):
                self._problems.setdefault(name.lower(), one)

    def unanswered(self) -> Iterable[str]:
        """Return the services that lack an answer. One without instances is still looked up."""
        found = self._problems.values()
        return (_own_service(one) for one in found if one.severity in _WITHOUT_ANSWER)

    def status_of(self, name: str, rows: Sequence[ServiceRow]) -> ServiceStatus:
        """Return the state of a service, of which the caller can read the instances `rows`."""
        impaired = [row for row in rows if not is_passing(row)]
        out = [row for row in impaired if not is_healthy(row, only_passing=self._only_passing)]
        found = self._status_by_problems(name, impaired) or _status_by_checks(rows, impaired, out)
        found.healthy_count = len(rows) - len(out)
        if rows and all(map(self._obstacle_of, rows)):
            found.obstacle = self._obstacle_of(rows[0])
            found.status = HIDDEN if found.status == HEALTHY else found.status
        return found

    def _status_by_problems(self, name: str, impaired: list[ServiceRow]) -> ServiceStatus | None:
        problem = self._problems.get(name.lower())
        if problem is None and impaired and (served := served_instances(impaired[0])):
            # A sidecar that fails along with its service is reported as part of that service.
            problem = self._problems.get(served[0].record.name.lower())
        if problem is None:
            return None
        if _own_service(problem):
            return ServiceStatus(problem.severity, problem.text, next(iter(problem.causes), None))
        label = subject_label(problem.subject, problem.name)
        return ServiceStatus(problem.severity, f"{label} {problem.text}".lstrip())


def _own_service(problem: Problem) -> str:
    """Return the service that is a problem's subject, or "" if it has another subject."""
    if problem.subject is Subject.ROUTING and problem.severity in _WITHOUT_ANSWER:
        return "" if problem.name == DEFAULT_POLICY else split_name(problem.name).service
    return problem.name if problem.subject is Subject.SERVICE else ""


def _status_by_checks(
    rows: Sequence[ServiceRow], impaired: list[ServiceRow], out: list[ServiceRow]
) -> ServiceStatus:
    """Return the state of a service that no problem names."""
    if not impaired:
        return ServiceStatus(HEALTHY if rows else UNKNOWN)
    if failing := [row for row in out if not is_in_maintenance(row)]:
        severity = Severity.OUTAGE if len(out) == len(rows) else Severity.DEGRADED
        count, state = len(failing), "down"
    elif out:
        severity, count, state = Severity.MAINTENANCE, len(out), "in maintenance"
    else:
        severity, count, state = Severity.WARNING, len(impaired), "with a warning"
    return ServiceStatus(severity, f"{count} of {format_count(len(rows), 'instance')} {state}")
