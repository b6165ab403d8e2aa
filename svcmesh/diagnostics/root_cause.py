"""Links problems to their root causes, orders them, and summarizes them in a headline.

A service whose failing checks mention a second service is nested under that service's problem. A
service that ran only on a failed node is nested under the node's problem. This module does no I/O.
"""

from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Final

from msgspec.structs import replace

from svcmesh.diagnostics.detectors.services import NO_REASON
from svcmesh.diagnostics.problems import Problem, Ref, Severity, Subject, subject_label
from svcmesh.diagnostics.redaction import HIDDEN
from svcmesh.diagnostics.references import addresses_in
from svcmesh.services.checks.output_summary import normalize_cause

_UNAVAILABLE: Final = (Severity.OUTAGE, Severity.DEGRADED)
_DEPENDENTS_MIN: Final = 2
"""A service with passing checks is reported if at least this many failing services blame it."""
_IS_BLAMED: Final = "is blamed"
_NAMES_MAX: Final = 2
_VERBS: Final = frozenset({"cannot", "does", "has", "is", "keeps", "may", "runs"})
"""A problem text that starts with one of these words follows its subject without a colon."""
_STATES: Final = {
    Severity.DEGRADED: "are degraded",
    Severity.FLAPPING: "are flapping",
    Severity.WARNING: "have warnings",
    Severity.WITHDRAWN: "are withdrawn, but still looked up",
}
_ONLY: Final = "its only instance "
_SOME: Final = " instances "


def arrange_problems(problems: Iterable[Problem]) -> Generator[None, None, list[Problem]]:
    """Order problems by severity, each followed by the problems that it caused (`Problem.under`).

    A group is as severe as its worst member. Ties go to the group with more outages and
    degradations, then by subject, then to one with clients, then to the newest. Problems with the
    same reason are adjacent (`repeats`). There may be thousands of problems, so this runs in time
    slices (`lib/loop/time_slicing.py`).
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
    if not problem.name:
        return None
    if problem.subject is not Subject.SERVICE:
        # A node's entry lists its services, so nodes stay separate.
        return None if problem.subject is Subject.NODE else (problem.text, problem.advice, texts)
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
    affected = sum(problem.severity in _UNAVAILABLE for problem in group[1:])
    return not group[0].is_listed_first, severity, -affected, *_order(group[0])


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
        if problem.subject is Subject.NODE and problem.severity is not Severity.WARNING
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
        if problem.subject is Subject.NODE
        for name in problem.services
    }
    dependents = defaultdict[Ref, list[Problem]](list)
    for problem in problems:
        if problem.severity in _UNAVAILABLE and not listed.intersection(problem.blames):
            for ref in problem.blames[:1]:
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
            f"{_IS_BLAMED} by {len(others)} failing services, although its own checks pass",
            since_utc=min(known, default=None),
            advice="They may depend on something that its checks do not test.",
        )


# -- headline -----------------------------------------------------------------------------------


def headline(problems: Sequence[Problem]) -> str:
    """Summarize the result of `arrange_problems` in one sentence; empty without problems."""
    if not problems:
        return ""
    first = problems[0]
    if first.severity is Severity.MAINTENANCE:
        return _in_maintenance(problems)
    if first.is_listed_first:
        # The other problems may not be real.
        return _describe(first)
    same = [
        first,
        *takewhile(lambda problem: problem.repeats and problem.under is None, problems[1:]),
    ]
    text = _describe_first(problems, same)
    outages = (
        problem
        for problem in problems
        if problem.severity is Severity.OUTAGE and problem.under is None
    )
    if others := [*islice(outages, len(same) if first.severity is Severity.OUTAGE else 0, None)]:
        names = _names(others, services="other services")
        text += f"; {names} {'is' if len(others) == 1 else 'are'} down too"
    return text


def _describe_first(problems: Sequence[Problem], same: Sequence[Problem]) -> str:
    """Return the headline's main clause, which describes the first of `problems`.

    `same` holds that problem and those listed with it for the same reason. If they are several
    services, describe them together. Otherwise also name the services that the first problem
    affects.
    """
    first = problems[0]
    group = [first]
    for problem in problems[1:]:
        if problem.under is None:
            break
        if problem.subject is Subject.SERVICE:
            group.append(problem)
    if len(same) > 1 and first.severity is Severity.OUTAGE and first.subject is Subject.SERVICE:
        return f"{_names(same)} are down{_shared_cause(same)}"
    if len(same) > 1 and first.subject is Subject.SERVICE:
        return f"{_names(same)} {_STATES[first.severity]}{_shared_cause(same)}"
    text = _describe(first)
    down = [problem for problem in group[1:] if problem.severity is Severity.OUTAGE]
    if len(group) == 1 or first.text.startswith(_IS_BLAMED):
        return text
    if first.severity is Severity.FLAPPING:
        return f"{text}, affecting {_names(group[1:])}"
    if not down:
        return f"{text}, affecting {_names(group[1:])}"
    if first.subject is Subject.SERVICE:
        return f"{text}, taking down {_names(down)}"
    root, *others = down
    if others and all(problem.under == root.ref for problem in others):
        return f"{text}: {root.name} is down, taking down {_names(others)}"
    return f"{text}, taking down {_names(down)}"


def _shared_cause(same: Sequence[Problem]) -> str:
    """Return a headline suffix that states the cause shared by the service problems in `same`."""
    cause = same[0].causes[0]
    if cause.text == NO_REASON:
        return ": their checks give no reason"
    texts = {problem.causes[0].text for problem in same}
    if len({(normalize_cause(text), addresses_in(text)) for text in texts}) == 1:
        return f": {cause.text}"
    return f": their checks report {cause.peers[0]}" if cause.peers else " with similar errors"


def _describe(problem: Problem) -> str:
    """Describe a problem in one clause, without its causes."""
    name, text = problem.name, problem.text
    if problem.subject is Subject.SERVICE:
        if problem.severity is Severity.OUTAGE and text.split(" ")[0] not in _VERBS:
            return f"{name} is down"
        if problem.severity is Severity.WITHDRAWN and text.split(" ")[0] not in _VERBS:
            return f"{name} is in maintenance, but is still looked up"
        if text.startswith(_ONLY):
            return f"{name} {text.removeprefix(_ONLY)}"
        if _SOME in text:
            return text.replace(_SOME, f"{_SOME}of {name} ", 1)
    if problem.subject is Subject.STORE:
        text, *_ = text.split(": ")
        return f"The store {text}" if text.split(" ")[0] in _VERBS else text
    return _with_subject(problem)


def _with_subject(problem: Problem) -> str:
    """Join a problem's subject and text into a sentence."""
    label, text = subject_label(problem.subject, problem.name), problem.text
    starts_with_verb = text.split(" ", 1)[0] in _VERBS
    if not label and not starts_with_verb:
        return text[:1].upper() + text[1:]
    label, separator = label or HIDDEN, " " if starts_with_verb else ": "
    if not problem.name or not label.startswith(problem.name):
        label = label[:1].upper() + label[1:]
    return f"{label}{separator}{text}"


def _in_maintenance(problems: Sequence[Problem]) -> str:
    # An agent that lists an idle Kubernetes Service is not in maintenance itself.
    named = [one for one in problems if one.under is None and one.subject is not Subject.AGENT]
    return f"All is well, with {_names(named)} in maintenance" if named else "All is well"


def _names(problems: Sequence[Problem], services: str = "services") -> str:
    names = list(
        dict.fromkeys(problem.name or subject_label(problem.subject, "") for problem in problems)
    )
    if len(names) <= _NAMES_MAX:
        return " and ".join(names)
    return f"{len(names)} {services if _are_services(problems) else 'others'}"


def _are_services(problems: Sequence[Problem]) -> bool:
    return all(problem.subject is Subject.SERVICE for problem in problems)
