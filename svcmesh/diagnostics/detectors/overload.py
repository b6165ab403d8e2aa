"""Detects hosts that stay at their write budget, and an agent that cannot keep up with changes."""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.replica.messages import Busiest
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_node


class OverloadFacts(Struct, frozen=True):
    at_budget: Mapping[str, Busiest] = {}
    """The hosts that stay at their write budget, and their busiest service or node."""
    is_lagging: bool = False
    """Whether this agent receives changes faster than it can apply them."""


def overload_problems(
    facts: OverloadFacts, result_filter: ResultFilter, own_name: str
) -> Iterator[Problem]:
    for host, busiest in facts.at_budget.items():
        yield ProblemSource(Subject.AGENT, host).warning(
            f"stays at its catalog write budget, and writes {_name(busiest, result_filter)} most",
            "Every agent has to apply its writes. Find the program on that host that repeats "
            "registrations or check updates, and make it write only what has changed.",
            is_predicate=True,
        )
    if facts.is_lagging:
        yield ProblemSource(Subject.AGENT, own_name).warning(
            "cannot keep up with catalog changes, so its answers may be out of date",
            "Raise its CPU limit, or reduce the rate of changes. It catches up by itself.",
            is_predicate=True,
        )


def _name(busiest: Busiest, result_filter: ResultFilter) -> str:
    if service := busiest.service:
        return f'the service "{service}"' if result_filter.service(service) else "a hidden service"
    if busiest.node:
        return f"the records of {redact_node(busiest.node, result_filter)}"
    return "its own node's records"
