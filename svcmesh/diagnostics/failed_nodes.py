"""Merges the problems of many failed nodes into one, so that a report stays readable. No I/O."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.diagnostics.detectors.services import NO_AGENT, SILENT
from svcmesh.diagnostics.problems import Problem, Severity, Subject

SEPARATE_MAX: Final = 5
"""Up to this many failed nodes keep a problem each."""
NAMED_MAX: Final = 3
"""The number of nodes, the latest failures first, that the merged problem lists as causes."""

ADVICE: Final = (
    "`svcmesh members -status=failed` lists them, and `svcmesh why NODE` explains a failure. Nodes "
    "that are gone permanently expire after reconnect_timeout, or with `svcmesh force-leave`."
)


def merge_failed_nodes(problems: Sequence[Problem]) -> list[Problem]:
    """Replace the problems of failed nodes with one, if there are more than `SEPARATE_MAX`.

    Problems that blamed one of those nodes blame the merged problem instead.
    """
    failed = [problem for problem in problems if _is_failed_node(problem)]
    if len(failed) <= SEPARATE_MAX:
        return list(problems)
    merged, refs = _merged(failed), {problem.ref for problem in failed}
    return [merged] + [
        replace(problem, blames=tuple(merged.ref if ref in refs else ref for ref in problem.blames))
        for problem in problems
        if not _is_failed_node(problem)
    ]


def _is_failed_node(problem: Problem) -> bool:
    return problem.subject is Subject.NODE and problem.text in (SILENT, NO_AGENT)


def _merged(failed: Sequence[Problem]) -> Problem:
    latest = sorted(failed, key=lambda problem: (-(problem.since_utc or 0.0), problem.name))
    causes = tuple(cause for problem in latest[:NAMED_MAX] for cause in problem.causes[:1])
    return Problem(
        Severity.DEGRADED,
        Subject.NODE,
        "",
        _describe(Counter(problem.text for problem in failed)),
        since_utc=latest[-1].since_utc,
        causes=causes,
        more_causes=len(failed) - len(causes),
        services=tuple(sorted({name for problem in failed for name in problem.services})),
        advice=ADVICE,
    )


def _describe(counts: Counter[str]) -> str:
    if not counts[SILENT]:
        return f"{counts.total()} nodes have no running agent"
    text = f"{counts.total()} nodes do not answer"
    return f"{text} (no running agent on {counts[NO_AGENT]})" if counts[NO_AGENT] else text
