"""Summarizes the problems in one line, which starts with the cause of the worst. No I/O."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final

from dnsserver.directory.directory import SERVER_SERVICE
from svcmesh.diagnostics.failed_nodes import describe_failures, is_zone_down
from svcmesh.diagnostics.problems import Problem, Ref, Severity, Subject, subject_label
from svcmesh.diagnostics.redaction import HIDDEN
from svcmesh.diagnostics.references import addresses_in
from svcmesh.lib.phrases import replace_unprintable
from svcmesh.services.checks.output_summary import normalize_cause

_NAMES_MAX: Final = 3
_CAUSE_CHARS_MAX: Final = 100
_STATES: Final = {
    Severity.OUTAGE: "are down",
    Severity.DEGRADED: "are degraded",
    Severity.FLAPPING: "are flapping",
    Severity.WARNING: "have warnings",
    Severity.WITHDRAWN: "are withdrawn, but still looked up",
    Severity.MAINTENANCE: "are in maintenance",
}


def headline(problems: Sequence[Problem], *, has_discovery: bool = False) -> str:
    """Summarize the result of `arrange_problems` in one sentence; empty without problems.

    `has_discovery` says that this agent answers lookups from a complete catalog. The headline
    mentions that during an outage of the store, which a reader could take for a total outage.
    """
    if not problems:
        return ""
    text = _summarize(problems)
    if (served := _served_by_failover(problems)) and not problems[0].is_listed_first:
        text += f"; a failover answers for {_names(served)}"
    if has_discovery and _is_store_down(problems) and not problems[0].is_listed_first:
        text += "; service discovery continues on this agent"
    return replace_unprintable(text, keep="")


def _served_by_failover(problems: Sequence[Problem]) -> list[Problem]:
    """Return the outages of services whose own name still has an answer from its routing policy."""
    names = {one.name.lower() for one in problems if one.is_failover}
    outages = (one for one in problems if one.severity is Severity.OUTAGE)
    return [
        one for one in outages if one.subject is Subject.SERVICE and _name(one).lower() in names
    ]


def _is_store_down(problems: Sequence[Problem]) -> bool:
    return any(one.subject is Subject.STORE and one.severity is Severity.OUTAGE for one in problems)


def _summarize(problems: Sequence[Problem]) -> str:
    first = problems[0]
    if first.severity is Severity.MAINTENANCE and all(one.is_planned for one in problems):
        return _in_maintenance(problems)
    if first.is_listed_first:
        # The other problems may not be real.
        return _describe(first)
    groups = _leading_groups([*_groups(problems)])
    text = _describe_lookup_name(groups) or _describe_groups(groups)
    covered = {problem.ref for group in groups for problem in group}
    covered.update(problem.ref for problem in _served_by_failover(problems))
    if _is_store_down(problems):
        # This built-in service only lists the servers.
        covered.add(Ref(Subject.SERVICE, SERVER_SERVICE))
    others = [
        problem
        for problem in problems
        if problem.severity is Severity.OUTAGE or is_zone_down(problem)
        if problem.ref not in covered
    ]
    if others:
        verb = "is" if len({*map(_name, others)}) == 1 else "are"
        text += f"; {_names(others, services='other services')} {verb} down too"
    return text


def _groups(problems: Sequence[Problem]) -> Iterator[Sequence[Problem]]:
    """Yield each problem that has no cause, together with the problems that it caused."""
    starts = [at for at, problem in enumerate(problems) if problem.under is None]
    for start, end in zip(starts, [*starts[1:], len(problems)], strict=True):
        yield problems[start:end]


def _leading_groups(groups: Sequence[Sequence[Problem]]) -> Sequence[Sequence[Problem]]:
    """Return the first group, and those that the headline describes together with it."""
    first = groups[0][0]
    if first.is_host_up is not None:
        failed = [group for group in groups if group[0].is_host_up is not None]
        # A node that failed long ago must not seem to have taken down today's services.
        blamed = {ref for group in failed for effect in group[1:] for ref in effect.blames}
        if first.ref in blamed:
            return [group for group in failed if group[0].ref in blamed]
        return groups[:1] if groups[0][1:] else failed
    if first.subject is Subject.SERVICE:
        return [groups[0], *takewhile(lambda group: group[0].repeats, groups[1:])]
    return groups[:1]


def _describe_lookup_name(groups: Sequence[Sequence[Problem]]) -> str:
    """Return the summary of a name such as `primary.db` if it explains all outages, or ""."""
    outages = [one for group in groups for one in group if one.severity is Severity.OUTAGE]
    refs = {one.ref for one in outages}
    roots = [one for one in outages if one.under not in refs]
    if len(roots) != 1 or not roots[0].lookup_name:
        return ""
    # The summary names a failed node, but not a zone or any other cause.
    first = groups[0][0]
    if first is not roots[0] and first.is_host_up is None:
        return ""
    effects = [one for one in outages if one is not roots[0]]
    return roots[0].summary + (f", taking down {_names(effects)}" if effects else "")


def _describe_groups(groups: Sequence[Sequence[Problem]]) -> str:
    first, *others = causes = [group[0] for group in groups]
    effects = [one for group in groups for one in group[1:] if one.subject is Subject.SERVICE]
    suffix = _describe_effects(first, effects) if effects or others else _only_cause(first)
    return _describe_together(causes) + suffix


def _describe_together(causes: Sequence[Problem]) -> str:
    first = causes[0]
    if len(causes) == 1:
        return _describe(first)
    if first.subject is Subject.SERVICE:
        return f"{_names(causes)} {_STATES[first.severity]}{_shared_cause(causes)}"
    return f"{_names(causes, others='nodes')} {describe_failures(causes)}"


def _describe_effects(first: Problem, effects: Sequence[Problem]) -> str:
    """Return a headline suffix that names the services that `first` affects."""
    if not effects or first.is_unconfirmed:
        return ""
    down = [problem for problem in effects if problem.severity is Severity.OUTAGE]
    if not down or first.severity is Severity.FLAPPING:
        # A failed zone or node affects all its services, but only some have a problem.
        return "" if len(effects) < len(first.services) else f", affecting {_names(effects)}"
    root, *others = down
    is_chain = others and all(problem.under == root.ref for problem in others)
    if is_chain and first.subject not in (Subject.SERVICE, Subject.ZONE):
        return f": {_name(root)} is down, taking down {_names(others)}"
    return f", taking down {_names(down)}"


def _only_cause(problem: Problem) -> str:
    """Return a headline suffix with the cause of a name's outage, if it has one short cause."""
    is_name = problem.subject in (Subject.SERVICE, Subject.ROUTING)
    if not is_name or problem.severity is not Severity.OUTAGE or len(problem.causes) != 1:
        return ""
    (cause,) = problem.causes
    return f": {cause.text}" if cause.has_reason and len(cause.text) <= _CAUSE_CHARS_MAX else ""


def _shared_cause(same: Sequence[Problem]) -> str:
    """Return a headline suffix that states the cause shared by the service problems in `same`."""
    cause = same[0].causes[0]
    if not cause.has_reason:
        return ": their checks give no reason"
    texts = {problem.causes[0].text for problem in same}
    if len({(normalize_cause(text), addresses_in(text)) for text in texts}) == 1:
        return f": {cause.text}"
    return f": their checks report {cause.peers[0]}" if cause.peers else " with similar errors"


def _describe(problem: Problem) -> str:
    """Describe a problem in one clause, without its causes."""
    label, text = subject_label(problem.subject, problem.name), problem.text
    if problem.subject is Subject.SERVICE and not problem.is_predicate:
        if problem.severity is Severity.OUTAGE:
            return f"{label} is down"
        if problem.severity is Severity.WITHDRAWN:
            return f"{label} is in maintenance, but is still looked up"
    if problem.summary:
        return problem.summary
    if problem.is_predicate:
        text = f"{label or HIDDEN} {text}"
    elif label:
        text = f"{label}: {text}"
    return text if label and label == problem.name else text[:1].upper() + text[1:]


def _in_maintenance(problems: Sequence[Problem]) -> str:
    # An agent that lists an idle Kubernetes Service is not in maintenance itself, and neither is a
    # routing policy that answers from its failover.
    unaffected = Subject.AGENT, Subject.ROUTING
    named = [one for one in problems if one.under is None and one.subject not in unaffected]
    return f"All is well, with {_names(named)} in maintenance" if named else "All is well"


def _name(problem: Problem) -> str:
    if problem.lookup_name:
        return problem.lookup_name
    needs_label = problem.subject is Subject.ZONE or not problem.name
    return subject_label(problem.subject, problem.name) if needs_label else problem.name


def _names(problems: Sequence[Problem], services: str = "services", others: str = "others") -> str:
    """List the subjects of `problems`. If there are many, count the services, or everything."""
    subjects = {_name(problem): problem.subject for problem in problems}
    names = [*subjects]
    if len(names) > _NAMES_MAX:
        names = [name for name, subject in subjects.items() if subject is not Subject.SERVICE]
        if len(names) >= _NAMES_MAX:
            return f"{len(subjects)} {others}"
        names.append(f"{len(subjects) - len(names)} {services}")
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
