"""Names the clients of services that are down."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.lookups.messages import FailingClient
from svcmesh.diagnostics.lookups.names import printable
from svcmesh.diagnostics.problems import Problem, Severity, Subject
from svcmesh.routing.names import split_name

CLIENTS_SHOWN: Final = 3
ACCURACY_S: Final = 3.0
"""The accuracy of a lookup's time, including the age of the server's cached response."""


class LookupFacts(Struct, frozen=True):
    """The clients whose latest lookup was for a service that is down or deregistered."""

    at_utc: float = 0.0
    """The time to which the ages of the lookups refer."""
    by_service: Mapping[str, Sequence[FailingClient]] = {}

    @staticmethod
    def of(clients: Iterable[FailingClient], *, at_utc: float) -> LookupFacts:
        by_service = defaultdict[str, list[FailingClient]](list)
        for client in clients:
            by_service[client.service].append(client)
        return LookupFacts(at_utc, dict(by_service))


def with_clients(problem: Problem, facts: LookupFacts, result_filter: ResultFilter) -> Problem:
    """Add the clients that have looked up a service since it went down to the service's problem."""
    is_down = problem.severity in (Severity.OUTAGE, Severity.WITHDRAWN, Severity.MAINTENANCE)
    if not (is_down and problem.subject in (Subject.SERVICE, Subject.ROUTING)):
        return problem
    age_s_max = facts.at_utc - (problem.since_utc or 0.0) + ACCURACY_S
    is_policy = problem.subject is Subject.ROUTING
    service = split_name(problem.name).service if is_policy else problem.name.lower()
    clients = facts.by_service.get(printable(service), ())
    recent = (one for one in clients if one.age_s <= age_s_max)
    return _naming(problem, recent, result_filter)


def _naming(
    problem: Problem, clients: Iterable[FailingClient], result_filter: ResultFilter
) -> Problem:
    """Return a copy of `problem` that lists the `clients` that the token may read."""
    names = {
        one.node or one.client
        for one in clients
        if result_filter.node(one.agent) and (not one.node or result_filter.node(one.node))
    }
    if not names:
        return problem
    # Sorted by name, because the web UI reloads whenever a problem changes.
    return replace(problem, clients=tuple(sorted(names)[:CLIENTS_SHOWN]), client_count=len(names))
