"""The state of a service instance and its reason, as the web UI shows them. No I/O.

Whether DNS returns the instance is left to `routing/explanation.py`.
"""

from collections.abc import Container, Iterable
from enum import StrEnum
from typing import NamedTuple

from dnsserver.directory.directory import SERVER_SERVICE
from svcmesh.catalog.records import NODE_MAINTENANCE, HealthStatus
from svcmesh.catalog.view.maintenance import maintenance_checks
from svcmesh.catalog.view.rows import CheckRow, ServiceRow
from svcmesh.diagnostics.detectors.services import explain_missing_output, is_serf_check
from svcmesh.diagnostics.hosts import ALONE_REASON
from svcmesh.diagnostics.problems import Problem
from svcmesh.services.checks.output_summary import summarize_output


class InstanceState(StrEnum):
    """The state of an instance. If several apply, the first one counts, as for a host."""

    MAINTENANCE = "maintenance"
    UNKNOWN = "unknown"
    """Its host seems to have failed, but this agent is cut off itself."""
    FAILED = "failed"
    """Its host has failed."""
    CRITICAL = "critical"
    FLAPPING = "flapping"
    WARNING = "warning"
    PASSING = "passing"


class InstanceStatus(NamedTuple):
    state: InstanceState
    reason: str = ""


class InstanceVerdicts:
    """Derives the state of instances from their checks, `flapping` checks and `problems`.

    `is_alone` says that this agent has lost all its peers.
    """

    def __init__(
        self, problems: Iterable[Problem], flapping: Container[CheckRow], *, is_alone: bool
    ) -> None:
        self._flapping, self._is_alone = flapping, is_alone
        self._warnings = {
            (cause.node, cause.service_id): cause.text
            for problem in problems
            for cause in problem.causes
            if cause.service_id and not cause.check
        }
        """The problems of instances that no check shows, such as a mistaken port."""

    def status_of(self, row: ServiceRow) -> InstanceStatus:
        checks = [*row.node.node_checks, *row.checks]
        critical = [one for one in checks if one.record.status == HealthStatus.CRITICAL]
        if critical:
            return self._status_of_excluded(row, critical)
        for check in filter(self._flapping.__contains__, checks):
            subject = _name(check) if check.record.service_id else "its host"
            return InstanceStatus(InstanceState.FLAPPING, f"{subject} is flapping")
        for check in checks:
            if check.record.status != HealthStatus.PASSING:
                return InstanceStatus(InstanceState.WARNING, _describe(check))
        if warning := self._warnings.get((row.node.name, row.record.id)):
            return InstanceStatus(InstanceState.WARNING, warning)
        return InstanceStatus(InstanceState.PASSING)

    def _status_of_excluded(self, row: ServiceRow, critical: list[CheckRow]) -> InstanceStatus:
        node, has_failed = row.node, any(map(is_serf_check, critical))
        planned = [node.checks[one] for one in maintenance_checks(node, row.record.id)]
        reasons = [_describe_maintenance(check, row) for check in planned]
        if has_failed:
            reasons.append(ALONE_REASON if self._is_alone else "its host has failed")
        # Maintenance does not hide the loss of a server, which affects the quorum.
        if planned and not (has_failed and SERVER_SERVICE in node.services):
            return InstanceStatus(InstanceState.MAINTENANCE, "; ".join(reasons))
        if has_failed:
            state = InstanceState.UNKNOWN if self._is_alone else InstanceState.FAILED
            return InstanceStatus(state, "; ".join(reversed(reasons)))
        return InstanceStatus(InstanceState.CRITICAL, _describe(critical[0]))


def _name(check: CheckRow) -> str:
    return f"{'' if check.record.service_id else "its host's "}check “{check.record.name}”"


def _describe(check: CheckRow) -> str:
    record = check.record
    return f"{_name(check)}: {summarize_output(record.output) or explain_missing_output(record)}"


def _describe_maintenance(check: CheckRow, row: ServiceRow) -> str:
    record = check.record
    if record.id == NODE_MAINTENANCE:
        subject = "its host"
    else:
        subject = "it" if record.service_id == row.record.id else "the instance that it serves"
    return f"{subject} is in maintenance" + (f": {record.notes}" if record.notes else "")
