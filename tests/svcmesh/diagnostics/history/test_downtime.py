"""Which failures ended while the agent was down."""

from math import inf

from tests.svcmesh.diagnostics.history.helpers import Change, K, period_of


def restarts(*spans):
    return period_of(Change(end, K.AWAY, "n1", began_utc=start) for start, end in spans)


def test_end_is_unseen_after_the_agent_stopped_and_until_it_returned():
    period = restarts((50, 60), (10, 20), (12, 14))  # The clock was set back.
    ends = 5, 10, 11, 15, 20, 21, 50, 55, 60, 61, inf
    assert [end for end in ends if period.has_unseen_end([(1, end)])] == [11, 15, 20, 55, 60]


def test_end_of_a_failure_is_not_compared_with_every_restart():
    comparisons = []

    class Time(float):
        def __gt__(self, other):
            comparisons.append(other)
            return float(self) > other

    period = restarts(*((at, at + 1) for at in range(10, 10_000, 10)))
    assert not period.has_unseen_end([(1, Time(5005))])
    assert 0 < len(comparisons) < 20
