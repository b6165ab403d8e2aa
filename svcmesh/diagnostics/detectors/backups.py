"""Problems with backups.

`svcmesh snapshot agent` reports its health through the check of a service. If it cannot register
that service, the evidence comes from elsewhere: denied requests, or an enabled systemd unit.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import ServiceRecord
from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject
from svcmesh.diagnostics.redaction import redact_nodes

SERVICE: Final = "svcmesh-snapshot"
"""The snapshot agent's default service name. It is also its service tag and `User-Agent`."""
ENABLED_UNIT: Final = f"/etc/systemd/system/multi-user.target.wants/{SERVICE}.service"


def is_unregistered(services: Iterable[ServiceRecord]) -> bool:
    """Return whether the snapshot agent's systemd unit is enabled but its service is missing.

    `services` are the services that are registered with this agent.
    """
    return os.path.lexists(ENABLED_UNIT) and not any(
        SERVICE in (service.name, *service.tags) for service in services
    )


def backup_problems(
    denied_on: Sequence[str], result_filter: ResultFilter, node: str, *, is_unregistered: bool
) -> Iterator[Problem]:
    """Yield problems with snapshot agents that cannot report their own health.

    `denied_on` lists the agents that deny a snapshot agent's requests. `is_unregistered` means that
    the snapshot agent is enabled on the local `node`, but has not registered its service.
    """
    if denied_on:
        yield ProblemSource(Subject.BACKUPS).degraded(
            "ACLs deny the requests of the snapshot agent on "
            f"{redact_nodes(denied_on, result_filter)}",
            f"Set CONSUL_HTTP_TOKEN to a management token in /etc/default/{SERVICE} there, and run "
            f"`systemctl restart {SERVICE}`.",
        )
    if is_unregistered and node not in denied_on:
        yield ProblemSource(Subject.BACKUPS, node).degraded(
            f"{SERVICE}.service is enabled, but has not registered with this agent",
            f"Check `journalctl -u {SERVICE}`. If the HTTP API is not at 127.0.0.1:8500, set "
            f"CONSUL_HTTP_ADDR in /etc/default/{SERVICE}.",
        )


def as_backups(problem: Problem) -> Problem:
    """Reword a problem of the snapshot agent's service as a backup problem.

    Any other problem is returned unchanged.
    """
    if problem.subject is not Subject.SERVICE or problem.name != SERVICE:
        return problem
    if problem.is_planned:
        return replace(problem, severity=Severity.MAINTENANCE, subject=Subject.BACKUPS, name="")
    text = "are not being saved"
    if problem.severity is Severity.DEGRADED:
        # The service has a healthy instance, so another snapshot agent can save them.
        nodes = ", ".join(sorted({cause.node for cause in problem.causes if cause.node}))
        text = f"have a failing snapshot agent on {nodes or 'one of their hosts'}"
    return replace(
        problem,
        severity=Severity.DEGRADED,
        subject=Subject.BACKUPS,
        name="",
        text=text,
        is_predicate=True,
        summary="",
        advice=(
            f"Check `journalctl -u {SERVICE}` on that host. If the snapshot agent was retired, run "
            f"`svcmesh services deregister -id={SERVICE}` there."
        ),
    )
