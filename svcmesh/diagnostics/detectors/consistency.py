"""Detects peers whose catalog differs from this agent's."""

from collections.abc import Iterable, Iterator
from typing import Final

from svcmesh.diagnostics.consistency import PeerReport
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject

DISAGREEMENT_S_MIN: Final = 10.0
"""A difference that has lasted no longer than this is normal replication delay."""
CAUSES_MAX: Final = 5


def disagreements(peers: Iterable[PeerReport], *, now_utc: float) -> Iterator[Problem]:
    """Yield a warning for each peer whose catalog has differed for over `DISAGREEMENT_S_MIN`.

    Only the time between comparisons counts, because a peer may have caught up after the last.
    """
    for peer in peers:
        if peer.agrees is not False or peer.since_s - peer.compared_s <= DISAGREEMENT_S_MIN:
            continue
        # While the catalog changes constantly, each comparison can find a new difference.
        lasting = [one for one in peer.differences if one.lasted_s > DISAGREEMENT_S_MIN]
        if peer.differences and not lasting:
            continue
        causes = [
            # Round to seconds, so that the timestamp is stable between calls.
            Cause(
                "its records differ",
                node=difference.node,
                since_utc=round(now_utc - difference.age_s),
            )
            for difference in lasting
        ]
        yield ProblemSource(Subject.AGENT, peer.name).warning(
            "has a catalog that differs from this agent's",
            since_utc=round(now_utc - peer.since_s),
            causes=tuple(causes[:CAUSES_MAX]),
            more_causes=max(0, len(causes) - CAUSES_MAX),
            is_predicate=True,
        )
