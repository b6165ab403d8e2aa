"""Which problem has brought which about, what comes first, and how one would say it on the phone.

A service whose checks miss another one stands below that one, and what ran on a dead node alone
below the node. No I/O.
"""

from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Final

from msgspec.structs import replace

from svcmesh.diagnostics.detectors.services import NO_REASON
from svcmesh.diagnostics.output_summary import alike
from svcmesh.diagnostics.problems import Problem, Ref, Severity, Subject, called
from svcmesh.diagnostics.redaction import HIDDEN

_SUFFERING: Final = (Severity.OUTAGE, Severity.DEGRADED)
_MISSED_MIN: Final = 2
"""So many that miss the same service know more than its own checks, which pass."""
_IS_MISSED: Final = "is missed"
_NAMES_MAX: Final = 2
_VERBS: Final = frozenset(
    {
        *("and", "cannot", "comes", "does", "has", "is", "keeps", "lacks", "may", "reaches"),
        *("runs", "warns"),
    }
)
"""A text that begins so goes on after the name of its subject."""
_ONLY: Final = "its only instance "
_SOME: Final = " instances "


def arranging(problems: Iterable[Problem]) -> Generator[None, None, list[Problem]]:
    """The worst first, each followed by those that it has brought about (`Problem.under`).

    How bad it is counts with all that it brings about; of equal ones what takes most along comes
    first, then the newest. Services that fail for equal reasons follow each other (`repeats`).
    There may be thousands, so it takes steps (`lib/loop/time_slicing.py`).
    """
    known = sorted(problems, key=_order)
    yield
    known += _missed(known)
    yield
    # One that has several problems is blamed for the worst.
    by_ref = {one.ref: one for one in reversed(known)}
    yield
    under = _causes(by_ref)
    yield
    groups: list[list[Problem]] = []
    below = defaultdict[Ref, list[Problem]](list)
    for one in known:
        cause = under.get(one.ref) if by_ref[one.ref] is one else None
        if cause is None:
            groups.append([one])
        else:
            below[cause].append(one)

    def group(one: Problem) -> Iterator[Problem]:
        yield one
        if by_ref[one.ref] is one:
            inner = [list(group(each)) for each in below[one.ref]]
            for each in _together(inner):
                yield from (replace(each[0], under=one.ref), *each[1:])

    yield
    groups = [list(group(one)) for (one,) in groups]
    yield
    groups.sort(key=_group_order)
    yield
    return [one for each in _together(groups) for one in each]


def _together(groups: Iterable[list[Problem]]) -> Iterator[list[Problem]]:
    """The same in another order: what only repeats an earlier one follows that."""
    alikes: dict[object, list[list[Problem]]] = {}
    for group in groups:
        one, *others = group
        reasons = tuple(alike(cause.text) for cause in one.causes)
        is_known = one.subject is Subject.SERVICE and reasons and alike(NO_REASON) not in reasons
        what = "" if one.severity is Severity.OUTAGE else one.text
        key = (one.severity, what, reasons) if is_known and not others else id(group)
        alikes.setdefault(key, []).append(group)
    for same in alikes.values():
        yield same[0]
        yield from ([replace(group[0], repeats=True)] for group in same[1:])


def story_of(problems: Sequence[Problem], ref: Ref) -> list[Problem]:
    """A problem after those that have brought it about, the cause first; none if it is well."""
    story: list[Problem] = []
    at: Ref | None = ref
    while at is not None:
        found = next((one for one in problems if one.ref == at), None)
        if found is None:
            break
        story.insert(0, found)
        at = found.under
    return story


def _group_order(group: Sequence[Problem]) -> tuple[object, ...]:
    severity = min(_SEVERITIES[one.severity] for one in group)
    suffering = sum(one.severity in _SUFFERING for one in group[1:])
    return severity, -suffering, *_order(group[0])


_SEVERITIES: Final = {severity: rank for rank, severity in enumerate(Severity)}
_SUBJECTS: Final = {subject: rank for rank, subject in enumerate(Subject)}


def _order(one: Problem) -> tuple[object, ...]:
    rank = _SEVERITIES[one.severity]
    return rank, _SUBJECTS[one.subject], -(one.since_utc or 0.0), one.name


def _causes(problems: Mapping[Ref, Problem]) -> dict[Ref, Ref]:
    """What each of them stands below; nothing below itself, by however many others."""
    hosts = {
        Ref(Subject.SERVICE, name.lower()): ref
        for ref, one in problems.items()
        if one.subject is Subject.NODE and one.severity is not Severity.WARNING
        for name in one.services
    }
    under: dict[Ref, Ref] = {}
    # Of those that blame each other the one that began first is the cause.
    for ref, one in sorted(problems.items(), key=lambda each: -(each[1].since_utc or 0.0)):
        for blamed in one.blames:
            # Who lacks only one of several instances has no problem of its own.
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


def _missed(problems: Sequence[Problem]) -> Iterator[Problem]:
    """Services that others miss, and whose own checks say nothing."""
    listed = {one.ref for one in problems}
    listed |= {
        Ref(Subject.SERVICE, name.lower())
        for one in problems
        if one.subject is Subject.NODE
        for name in one.services
    }
    missing = defaultdict[Ref, list[Problem]](list)
    for one in problems:
        if one.severity in _SUFFERING and not listed.intersection(one.blames):
            for ref in filter(lambda ref: _is_meant(ref.name, one), one.blames[:1]):
                missing[ref].append(one)
    for ref, others in missing.items():
        if len(others) < _MISSED_MIN:
            continue
        spelled = {name for one in others for cause in one.causes for name in cause.names}
        known = [one.since_utc for one in others if one.since_utc is not None]
        yield Problem(
            Severity.DEGRADED,
            Subject.SERVICE,
            next((name for name in sorted(spelled) if name.lower() == ref.name), ref.name),
            f"{_IS_MISSED} by {len(others)} others, though no check of its own fails",
            since_utc=min(known, default=None),
            advice="They may ask for something that its checks do not try.",
        )


def _is_meant(name: str, one: Problem) -> bool:
    """Whether a cause has it as an address, and not as a word that may be any."""
    texts = [cause.text.lower() for cause in one.causes]
    return any(f"{name}:" in text or f"{name}.service" in text for text in texts) or not any(
        name in text for text in texts
    )


# -- in one sentence ----------------------------------------------------------------------------


def headline(problems: Sequence[Problem]) -> str:
    """What one would say on the phone, of problems as arranged; empty: there are none."""
    if not problems:
        return ""
    first = problems[0]
    if first.severity is Severity.MAINTENANCE:
        return _in_maintenance(problems)
    same = [first, *takewhile(lambda one: one.repeats and one.under is None, problems[1:])]
    text = _story(problems, same)
    outages = (one for one in problems if one.severity is Severity.OUTAGE and one.under is None)
    if others := [*islice(outages, len(same) if first.severity is Severity.OUTAGE else 0, None)]:
        text += f"; {_names(others)} {'is' if len(others) == 1 else 'are'} down too"
    return text


def _story(problems: Sequence[Problem], same: Sequence[Problem]) -> str:
    """The first problem with what it has brought about, or with those that are the `same`."""
    first = problems[0]
    group = [first]
    for one in problems[1:]:
        if one.under is None:
            break
        if one.subject is Subject.SERVICE:
            group.append(one)
    if len(same) > 1 and first.severity is Severity.OUTAGE:
        return f"{_names(same)} are down: {first.causes[0].text}"
    text = _said(first)
    down = [one for one in group[1:] if one.severity is Severity.OUTAGE]
    if len(group) == 1 or first.text.startswith(_IS_MISSED):
        return text
    if first.severity is Severity.FLAPPING:
        return f"{text}, and {_names(group[1:])} with it"
    if not down:
        return f"{text}, and {_names(group[1:])} {'miss' if len(group) > 2 else 'misses'} it"
    if first.subject is Subject.SERVICE:
        return f"{text}, and {_names(down)} with it"
    verb = "is" if len(down) == 1 else "are"
    root, *others = down
    if others and all(one.under == root.ref for one in others):
        return f"{text}: {root.name} is down, and {_names(others)} with it"
    return f"{text}, and {_names(down)} {verb} down with it"


def _said(one: Problem) -> str:
    """A problem without its reasons."""
    name, text = one.name, one.text
    if one.subject is Subject.SERVICE:
        if one.severity is Severity.OUTAGE:
            return f"{name} is down"
        if text.startswith(_ONLY):
            return f"{name} {text.removeprefix(_ONLY)}"
        if _SOME in text:
            return text.replace(_SOME, f"{_SOME}of {name} ", 1)
    if one.subject is Subject.STORE:
        text, *_ = text.split(": ")
        return f"The store {text}" if text.split(" ")[0] in _VERBS else text
    return _sentence(one)


def _sentence(one: Problem) -> str:
    """Who has a problem, and what, as one goes on from the other."""
    about, text = called(one.subject, one.name), one.text
    goes_on = text.split(" ", 1)[0] in _VERBS
    if not about and not goes_on:
        return text[:1].upper() + text[1:]
    about, joint = about or HIDDEN, " " if goes_on else ": "
    if not one.name or not about.startswith(one.name):
        about = about[:1].upper() + about[1:]
    return f"{about}{joint}{text}"


def _in_maintenance(problems: Sequence[Problem]) -> str:
    names = _names([one for one in problems if one.under is None])
    return f"All is well, with {names} in maintenance"


def _names(problems: Sequence[Problem]) -> str:
    names = list(dict.fromkeys(one.name or called(one.subject, "") for one in problems))
    if len(names) <= _NAMES_MAX:
        return " and ".join(names)
    return f"{len(names)} {'services' if _are_services(problems) else 'others'}"


def _are_services(problems: Sequence[Problem]) -> bool:
    return all(one.subject is Subject.SERVICE for one in problems)
