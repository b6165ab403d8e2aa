from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.detectors.agent import (
    AgentFacts,
    UnhealthyMinutes,
    agent_problems,
    version_problems,
)


def test_clock_drift_and_sustained_lag_or_missed_probes_are_reported() -> None:
    assert list(agent_problems(AgentFacts(9.0, 0.5, 3, late_minutes=1), "n1")) == []
    late, clock, doubted = agent_problems(AgentFacts(1.5, -3.0, 2, 5, 5), "n1")
    assert "event loop lag" in late.text
    assert "3 s behind" in clock.text
    assert "missing gossip probe acks" in doubted.text


def test_only_consecutive_minutes_are_counted() -> None:
    minutes = UnhealthyMinutes()
    for lag_s, score, late, doubted in ((1.0, 1, 1, 1), (1.0, 0, 2, 0), (0.0, 2, 0, 1)):
        minutes.record(loop_lag_s=lag_s, health_score=score)
        assert (minutes.late, minutes.unhealthy) == (late, doubted)


def test_mixed_builds_are_listed_most_common_first() -> None:
    result_filter = ResultFilter(EVERYTHING)
    same = {"0.1.0:abc": [f"n{number}" for number in range(7)]}
    assert list(version_problems(same, result_filter)) == []
    (found,) = version_problems({"0.1.0:": ["old"], **same}, result_filter)
    assert [one.text for one in found.causes] == [
        "0.1.0 abc: n0, n1, n2, n3, n4 and 2 more",
        "0.1.0: old",
    ]
