"""Reports configured components of an agent that are failing."""

from collections.abc import Iterator, Mapping
from typing import Self

from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject


class Failure(str):
    """A component's error message with a severity. A plain message counts as degraded."""

    severity: Severity

    def __new__(cls, text: str, severity: Severity) -> Self:
        failure = super().__new__(cls, text)
        failure.severity = severity
        return failure


def as_warnings(errors: Mapping[str, str]) -> dict[str, str]:
    return {component: Failure(error, Severity.WARNING) for component, error in errors.items()}


def severity_of(error: str) -> Severity:
    return error.severity if isinstance(error, Failure) else Severity.DEGRADED


def failure_problems(failures: Mapping[str, str], name: str) -> Iterator[Problem]:
    """Yield a problem on node `name` for each entry of `failures` (component name to error)."""
    for component, error in failures.items():
        yield ProblemSource(Subject.AGENT, name).problem(
            severity_of(error), f"{component}: {error}"
        )
