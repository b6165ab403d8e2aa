"""Agents that know something else than this one."""

from collections.abc import Iterator
from typing import Final

from svcmesh.diagnostics.consistency import Report
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject

DISAGREEMENT_S_MIN: Final = 10.0
"""Agents that differ for less are only waiting for news."""
CAUSES_MAX: Final = 5


def disagreements(report: Report, *, now_utc: float) -> Iterator[Problem]:
    """Those that have differed for longer than news takes."""
    for peer in report.peers:
        if peer.agrees is not False or peer.since_s <= DISAGREEMENT_S_MIN:
            continue
        causes = [
            # Whole seconds: the same instant each time that it is worked out.
            Cause("its records differ", node=one.node, since_utc=round(now_utc - one.age_s))
            for one in peer.differences
        ]
        yield ProblemSource(Subject.AGENT, peer.name).warning(
            "and this agent do not know the same",
            since_utc=round(now_utc - peer.since_s),
            causes=tuple(causes[:CAUSES_MAX]),
            more_causes=max(0, len(causes) - CAUSES_MAX),
        )
