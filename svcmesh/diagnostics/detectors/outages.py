"""Reports each name that is in use and has no answer (`diagnostics/outages.py`)."""

from collections.abc import Generator, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.change_log import Change
from svcmesh.diagnostics.detectors.routing import unanswered_problem
from svcmesh.diagnostics.detectors.services import CAUSES_MAX
from svcmesh.diagnostics.outages import Unanswered
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Ref, Severity, Subject

_CLIENTS: Final = "`svcmesh lookups -failed` lists its clients."


def with_unanswered(
    problems: Iterable[Problem], names: Iterable[Unanswered], result_filter: ResultFilter
) -> Generator[None, None, list[Problem]]:
    """Return the `problems` that checks reveal, and a problem for each name that they miss.

    A service has at most one outage, however many of its names fail. A withdrawn name is listed
    unless the service's own name is listed as withdrawn.
    """
    found = list(problems)
    down = {problem.ref for problem in found if problem.severity is Severity.OUTAGE}
    withdrawn = set[Ref]()
    positions = {problem.ref: at for at, problem in reversed([*enumerate(found)])}
    # A service's own name is shorter than its other names, and explains them.
    for one in sorted(names, key=lambda one: (not one.name, len(one.name))):
        yield
        ref = Ref(Subject.SERVICE, one.service.lower())
        listed = withdrawn if one.is_withdrawn else down
        if ref in listed or not result_filter.service(one.service):
            continue
        if not one.is_withdrawn or one.name == ref.name or one.departures is not None:
            listed.add(ref)
        severity = Severity.WITHDRAWN if one.is_withdrawn else Severity.OUTAGE
        if one.is_denied:
            found.append(_denied(one.service))
        elif one.routed is not None:
            problem = unanswered_problem(one.routed, severity, result_filter)
            found.append(replace(problem, blames=one.blames))
        elif one.departures is not None:
            readable = [*filter(result_filter.change, one.departures)]
            found.append(_vanished(one.service, severity, readable))
        elif one.name == ref.name and ref in positions:
            # The instances are in maintenance, flapping or starting.
            found[positions[ref]] = replace(found[positions[ref]], severity=severity)
        else:
            # Date an outage by the service's failing instances, if it has any.
            is_dated = ref in positions and one.since_utc is None
            since_utc = found[positions[ref]].since_utc if is_dated else one.since_utc
            what = f"the name {one.name}" if one.name else "a prepared query"
            instance = "instance in service" if one.is_withdrawn else "healthy instance"
            text = f"has no {instance} for {what}, which is still looked up"
            source = ProblemSource(Subject.SERVICE, one.service)
            found.append(
                source.problem(severity, text, _CLIENTS, since_utc=since_utc, is_predicate=True)
            )
    return found


def _denied(service: str) -> Problem:
    return ProblemSource(Subject.SERVICE, service).problem(
        Severity.OUTAGE,
        "is hidden by ACLs from DNS clients that used to resolve it",
        f"Let the token for DNS read the service and its nodes, or stop its clients. {_CLIENTS}",
        causes=(Cause("ACLs deny the token for DNS"),),
        is_predicate=True,
    )


def _vanished(service: str, severity: Severity, departures: Sequence[Change]) -> Problem:
    return ProblemSource(Subject.SERVICE, service).problem(
        severity,
        "is no longer registered, but is still looked up",
        "Register it again, or reconfigure its clients. `svcmesh lookups -failed` lists them.",
        since_utc=departures[0].at_utc if departures else None,
        causes=tuple(
            Cause(
                f"{one.service_id} was deregistered {one.text or 'on request'}",
                one.node,
                since_utc=one.at_utc,
            )
            for one in departures[:CAUSES_MAX]
        ),
        is_predicate=True,
    )
