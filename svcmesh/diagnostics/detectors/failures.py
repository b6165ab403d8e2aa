"""Reports configured components of an agent that are failing."""

from collections.abc import Iterator, Mapping

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


def failure_problems(failures: Mapping[str, str], name: str) -> Iterator[Problem]:
    """Yield a problem on node `name` for each entry of `failures` (component name to error)."""
    for component, error in failures.items():
        yield ProblemSource(Subject.AGENT, name).degraded(f"{component}: {error}")
