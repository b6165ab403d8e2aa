"""Parts of an agent that do not do what its configuration asks of them."""

from collections.abc import Iterator, Mapping

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


def failure_problems(failures: Mapping[str, str], name: str) -> Iterator[Problem]:
    """Those of the agent of this name: why, by what the configuration calls each."""
    for what, why in failures.items():
        yield ProblemSource(Subject.AGENT, name).degraded(f"{what}: {why}")
