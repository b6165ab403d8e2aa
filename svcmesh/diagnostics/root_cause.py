"""Links problems to their root causes, and orders them.

A service whose failing checks mention a second service is nested under that service's problem. A
service that ran only on a failed node is nested under the node's problem. This module does no I/O.
"""

from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.diagnostics.problems import Problem, Ref, Severity, Subject
from svcmesh.services.checks.output_summary import normalize_cause

_UNAVAILABLE: Final = (Severity.OUTAGE, Severity.DEGRADED)
_HOSTS: Final = (Subject.NODE, Subject.ZONE)
_DEPENDENTS_MIN: Final = 2
"""A service with passing checks is reported if at least this many failing services blame it."""


def arrange_problems(problems: Iterable[Problem]) -> Generator[None, None, list[Problem]]:
    """Order problems by severity, each followed by the problems that it caused (`Problem.under`).

    A group is as severe as its worst member. Ties go to the group that affects more (`_impact`),
    then by subject, then to one with clients, then to the newest. Problems with the same reason
    are adjacent (`repeats`). There may be thousands of problems, so this runs in time slices
    (`lib/loop/time_slicing.py`).
    """
    known = sorted(problems, key=_order)
    yield
    known += _blamed_healthy_services(known)
    yield
    # If a subject has several problems, its effects are nested under the worst.
    by_ref = {problem.ref: problem for problem in reversed(known)}
    yield
    under = _causes(by_ref)
    yield
    groups: list[list[Problem]] = []
    effects = defaultdict[Ref, list[Problem]](list)
    for problem in known:
        cause = under.get(problem.ref) if by_ref[problem.ref] is problem else None
        if cause is None:
            groups.append([problem])
        else:
            effects[cause].append(problem)

    def group(problem: Problem) -> Iterator[Problem]:
        yield problem
        if by_ref[problem.ref] is problem:
            inner = [list(group(effect)) for effect in effects[problem.ref]]
            for nested in _group_repeats(inner):
                yield from (replace(nested[0], under=problem.ref), *nested[1:])

    yield
    groups = [list(group(problem)) for (problem,) in groups]
    yield
    groups.sort(key=_group_order)
    yield
    return [problem for ordered in _group_repeats(groups) for problem in ordered]


def _group_repeats(groups: Iterable[list[Problem]]) -> Iterator[list[Problem]]:
    """Reorder groups so that problems with the same reason are adjacent, and set `repeats`.

    A group is a problem followed by the problems that it caused. Only groups of one are moved.
    """
    by_reasons: dict[object, list[list[Problem]]] = {}
    for group in groups:
        problem, *effects = group
        reason = None if effects else _reason(problem)
        key = id(group) if reason is None else (problem.severity, problem.subject, reason)
        by_reasons.setdefault(key, []).append(group)
    for same in by_reasons.values():
        yield same[0]
        yield from ([replace(group[0], repeats=True)] for group in same[1:])


def _reason(problem: Problem) -> object:
    """Return a key that is equal for problems that can be listed as one entry, else None."""
    texts = tuple(cause.text for cause in problem.causes)
    if not problem.name or problem.lookup_name:
        return None
    if problem.subject is not Subject.SERVICE:
        # A node's entry lists its services, so nodes stay separate.
        return None if problem.subject in _HOSTS else (problem.text, problem.advice, texts)
    # Client libraries describe the same unreachable address in different words.
    reasons = tuple(cause.peers[:1] or normalize_cause(cause.text) for cause in problem.causes)
    return (reasons, problem.advice) if reasons else None


def causal_chain(problems: Sequence[Problem], ref: Ref) -> list[Problem]:
    """Return the problems from the root cause down to `ref`; empty if `ref` has no problem."""
    chain: list[Problem] = []
    at: Ref | None = ref
    while at is not None:
        found = next((problem for problem in problems if problem.ref == at), None)
        if found is None:
            break
        chain.insert(0, found)
        at = found.under
    return chain


def _group_order(group: Sequence[Problem]) -> tuple[object, ...]:
    severity = min(_SEVERITIES[problem.severity] for problem in group)
    largest_first = [-count for count in _impact(group)]
    return not group[0].is_listed_first, severity, largest_first, *_order(group[0])


def _impact(group: Sequence[Problem]) -> tuple[int, ...]:
    """Count what a group affects: the store, whole services, instances, and other subjects."""
    outages = [problem for problem in group if problem.severity is Severity.OUTAGE]
    return (
        sum(problem.subject is Subject.STORE for problem in outages),
        len(outages),
        sum(problem.instance_count for problem in group),
        sum(problem.severity in _UNAVAILABLE for problem in group[1:]),
    )


_SEVERITIES: Final = {severity: rank for rank, severity in enumerate(Severity)}
_SUBJECTS: Final = {subject: rank for rank, subject in enumerate(Subject)}


def _order(problem: Problem) -> tuple[object, ...]:
    rank = _SEVERITIES[problem.severity]
    newest_first = -(problem.since_utc or 0.0)
    return rank, _SUBJECTS[problem.subject], not problem.client_count, newest_first, problem.name


def _causes(problems: Mapping[Ref, Problem]) -> dict[Ref, Ref]:
    """Map each subject to the subject that caused its problem. The result has no cycles."""
    hosts = {
        Ref(Subject.SERVICE, name.lower()): ref
        for ref, problem in problems.items()
        if problem.subject in _HOSTS and problem.severity is not Severity.WARNING
        for name in problem.services
    }
    under: dict[Ref, Ref] = {}
    # If problems blame each other, the one that started first is the cause.
    for ref, problem in sorted(problems.items(), key=lambda each: -(each[1].since_utc or 0.0)):
        for blamed in problem.blames:
            # A service that lost only some instances to a node failure has no problem of its own.
            cause = blamed if blamed in problems else hosts.get(blamed)
            if cause is not None and not _leads_to(cause, ref, under):
                under[ref] = cause
                break
    return under


def _leads_to(start: Ref, end: Ref, under: Mapping[Ref, Ref]) -> bool:
    at: Ref | None = start
    while at is not None:
        if at == end:
            return True
        at = under.get(at)
    return False


def _blamed_healthy_services(problems: Sequence[Problem]) -> Iterator[Problem]:
    """Yield a problem for each service with passing checks that several failing services blame."""
    listed = {problem.ref for problem in problems}
    listed |= {
        Ref(Subject.SERVICE, name.lower())
        for problem in problems
        if problem.subject in _HOSTS
        for name in problem.services
    }
    dependents = defaultdict[Ref, list[Problem]](list)
    for problem in problems:
        # Other subjects blame agents, datacenters, and targets that need not be registered.
        is_failing_service = problem.subject is Subject.SERVICE and problem.severity in _UNAVAILABLE
        if is_failing_service and not listed.intersection(problem.blames):
            for ref in problem.blames[:1]:
                if ref.subject is Subject.SERVICE:
                    dependents[ref].append(problem)
    for ref, others in dependents.items():
        if len(others) < _DEPENDENTS_MIN:
            continue
        spelled = {name for problem in others for cause in problem.causes for name in cause.names}
        known = [problem.since_utc for problem in others if problem.since_utc is not None]
        yield Problem(
            Severity.DEGRADED,
            Subject.SERVICE,
            next((name for name in sorted(spelled) if name.lower() == ref.name), ref.name),
            f"is blamed by {len(others)} failing services, although its own checks pass",
            since_utc=min(known, default=None),
            advice="They may depend on something that its checks do not test.",
            is_predicate=True,
            is_unconfirmed=True,
        )
