"""`doctor` warns only of catalog differences that comparisons have shown to last."""

import pytest

from svcmesh.catalog.replica.repair.peer_consistency import Version
from svcmesh.diagnostics.consistency import NamedDifference, PeerReport
from svcmesh.diagnostics.detectors.consistency import disagreements


@pytest.mark.parametrize(
    ("since_s", "compared_s", "lasted_s", "warned_of"),
    [
        (60, 1, [0, 59], [["n59"]]),
        (60, 1, [], [[]]),
        (60, 1, [0, 2], []),
        (200, 200, [], []),
        (8, 0, [8], []),
    ],
    ids=["lasting", "no summaries arrive", "constant changes", "one old comparison", "brief"],
)
def test_warning_needs_a_lasting_difference(since_s, compared_s, lasted_s, warned_of):
    differences = tuple(
        NamedDifference(f"n{one}", False, Version(1, 1), Version(1, 2), True, since_s, one)
        for one in lasted_s
    )
    peer = PeerReport("peer", False, since_s, compared_s, 1, differences)
    problems = disagreements([peer], now_utc=1000)
    assert [[cause.node for cause in problem.causes] for problem in problems] == warned_of
