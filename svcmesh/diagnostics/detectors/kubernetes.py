"""Detects agents that fail to publish Kubernetes Services, so that `doctor` names them anywhere.

Such an agent sets a gossip tag. It cannot report the failure in the catalog, because the cause may
be that its token lacks write access to the service `kubernetes-sync`.
"""

from collections.abc import Iterator, Mapping, Sequence

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.failures import severity_of
from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject


def has_kubernetes_failure(failures: Mapping[str, str]) -> bool:
    """Return whether an agent's failing components include its Kubernetes integration."""
    return any(
        component.lower().startswith("kubernetes") and severity_of(error) is Severity.DEGRADED
        for component, error in failures.items()
    )


def kubernetes_problems(
    failing: Sequence[str], result_filter: ResultFilter, name: str
) -> Iterator[Problem]:
    """Yield a problem for each `failing` agent other than the local one, `name`."""
    for node in failing:
        if node != name and result_filter.node(node):
            yield ProblemSource(Subject.AGENT, node).warning(
                "has a problem publishing Kubernetes Services",
                "Run `svcmesh doctor` against that agent, or see its log, for the reason.",
                is_predicate=True,
            )
