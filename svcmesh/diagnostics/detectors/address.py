"""Reports an advertised address at which other hosts cannot reach the agent."""

from collections.abc import Iterable, Iterator

from svcmesh.config.advice import ConfigWarning
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


def address_problems(warnings: Iterable[ConfigWarning], name: str) -> Iterator[Problem]:
    """Yield a problem on node `name` for each warning from `config/reachability.py`."""
    for text, advice in warnings:
        yield ProblemSource(Subject.AGENT, name).warning(text, f"{advice}.")
