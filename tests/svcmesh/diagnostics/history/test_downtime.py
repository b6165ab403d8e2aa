"""Tests the downtime of failures and instances that changed while the agent was down."""

from math import inf

import pytest

from svcmesh.lib.loop.steps import run_to_completion
from tests.svcmesh.diagnostics.history.helpers import Change, K, health, period_of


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


@pytest.mark.parametrize(("restarted_utc", "spans"), [(50, []), (70, [(10, 40)])])
def test_removed_instance_shares_no_host_failure_from_before_the_restart_that_found_it(
    restarted_utc, spans
):
    changes = [
        Change(10, K.NODE_FAILED, "n1", check_id="serfHealth", old="passing", new="critical"),
        Change(40, K.NODE_RETURNED, "n1", check_id="serfHealth", old="critical", new="passing"),
        Change(restarted_utc, K.AWAY, "n2", began_utc=restarted_utc - 5),
        health(60, "n1", "passing", "critical"),
        health(80, "n1", "critical", "passing"),
        Change(90, K.DEREGISTERED, "n1", service="web", service_id="web-n1"),
    ]
    period = period_of(sorted(changes, key=lambda change: change.at_utc))
    assert run_to_completion(period.of_service("web")) == [*spans, (60, 80)]
