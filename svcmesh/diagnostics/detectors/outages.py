"""Reports each name that is in use and has no answer (`diagnostics/outages.py`)."""

from collections.abc import Generator, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import Change
from svcmesh.diagnostics.detectors.name_causes import deregistration_cause, with_name_causes
from svcmesh.diagnostics.detectors.routing import unanswered_problem
from svcmesh.diagnostics.detectors.services import CAUSES_MAX, CatalogProblems
from svcmesh.diagnostics.outages import Unanswered
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Ref, Severity, Subject

_CLIENTS: Final = "`svcmesh lookups -failed` lists its clients."
_UNSEEN: Final = Cause("this agent has no readable record of its last instances", has_reason=False)


def with_unanswered(
    problems: Iterable[Problem],
    names: Sequence[Unanswered],
    catalog: CatalogProblems,
    result_filter: ResultFilter,
) -> Generator[None, None, list[Problem]]:
    """Return the `problems` that checks reveal, and a problem for each name that they miss.

    A service has at most one outage, however many of its names fail. A withdrawn name is listed
    unless the service's own name is listed as withdrawn.
    """
    found = list(problems)
    down = {problem.ref for problem in found if problem.severity is Severity.OUTAGE}
    without_answer = down | {
        Ref(Subject.SERVICE, one.service.lower()) for one in names if one.routed is None
    }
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
            found.append(_denied(one))
        elif one.routed is not None:
            problem = unanswered_problem(one.routed, severity, result_filter)
            if one.is_withdrawn:
                found.append(replace(problem, blames=one.blames))
                continue
            problem = yield from with_name_causes(problem, one, catalog, result_filter)
            # The lesser problem of a target's service can be about instances of other names.
            blames = [
                blamed
                for blamed in one.blames
                if blamed in without_answer or blamed.subject is not Subject.SERVICE
            ]
            found.append(replace(problem, blames=(*blames, *problem.blames)))
        elif one.departures is not None:
            readable = [*filter(result_filter.change, one.departures)]
            found.append(_vanished(one, severity, readable))
        elif one.name == ref.name and ref in positions:
            # The instances are in maintenance, flapping or starting.
            own = found[positions[ref]]
            problem = replace(own, severity=severity)
            if own.is_planned and not one.is_withdrawn:
                # The last instance outside maintenance has failed, and is no longer registered.
                problem = yield from with_name_causes(problem, one, catalog, result_filter)
            found[positions[ref]] = problem
        elif one.is_withdrawn:
            found.append(_without_instance(one, severity))
        else:
            problem = _without_instance(one, severity)
            found.append((yield from with_name_causes(problem, one, catalog, result_filter)))
    return found


def _without_instance(name: Unanswered, severity: Severity) -> Problem:
    what = f"the name {name.name}" if name.name else "a prepared query"
    instance = "instance in service" if name.is_withdrawn else "healthy instance"
    text, advice = f"has no {instance} for {what}, which is still looked up", _CLIENTS
    if name.is_datacenter_unknown:
        text = f"is still looked up as {name.name}, but the datacenter {name.datacenter} is unknown"
        advice = f"Unless {name.datacenter} was retired, run `svcmesh join -wan`. {_CLIENTS}"
    return ProblemSource(Subject.SERVICE, name.service).problem(
        severity, text, advice, since_utc=name.since_utc, is_predicate=True
    )


def _denied(name: Unanswered) -> Problem:
    return ProblemSource(Subject.SERVICE, name.service).problem(
        Severity.OUTAGE,
        "is hidden by ACLs from DNS clients that used to resolve it",
        f"Let the token for DNS read the service and its nodes, or stop its clients. {_CLIENTS}",
        since_utc=name.since_utc,
        causes=(Cause("ACLs deny the token for DNS"),),
        is_predicate=True,
    )


def _vanished(name: Unanswered, severity: Severity, departures: Sequence[Change]) -> Problem:
    return ProblemSource(Subject.SERVICE, name.service).problem(
        severity,
        "is no longer registered, but is still looked up",
        "Register it again, or reconfigure its clients. `svcmesh lookups -failed` lists them.",
        since_utc=departures[0].at_utc if departures else name.since_utc,
        causes=tuple(map(deregistration_cause, departures[:CAUSES_MAX])) or (_UNSEEN,),
        is_predicate=True,
    )
