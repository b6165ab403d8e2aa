"""Tests the advice for a member that was declared failed."""

import pytest

from gossip.swim.extensions.history import Reason, StateChange, Step
from gossip.types import Incarnation, MemberName
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.failure_cause import explain_failure

SILENT, REFUSED = (Step.SUSPECTED, Reason.TIMEOUT), (Step.CONFIRMED, Reason.REFUSED)
FAILED, RETURNED = (Step.FAILED, Reason.TIMEOUT), (Step.RETURNED, None)
REFUTED = (Step.REFUTED, None)


def history(steps, at_utc: float = 0.0) -> list[tuple[float, StateChange]]:
    by = MemberName("n2")
    return [(at_utc, StateChange(0.0, step, by, reason, Incarnation(1))) for step, reason in steps]


@pytest.mark.parametrize(
    ("steps", "advice"),
    [
        ([], "host is up and its agent is running"),
        ([SILENT, FAILED], "host is up and that the network allows gossip"),
        ([SILENT, REFUSED, FAILED], "Start the agent"),
        # The agent was restarted earlier, which says nothing about the present failure.
        ([REFUSED, FAILED, RETURNED, SILENT, FAILED], "the network allows gossip"),
        ([REFUSED, REFUTED, SILENT, FAILED], "the network allows gossip"),
        ([SILENT, FAILED, RETURNED, FAILED, RETURNED, FAILED], "packets are being lost"),
        ([REFUSED, FAILED, RETURNED, FAILED, RETURNED], "packets are being lost"),
        ([SILENT, FAILED, RETURNED, REFUSED, FAILED, RETURNED], "keeps exiting"),
    ],
)
def test_advice_depends_on_the_failure_history(
    steps: list[tuple[Step, Reason | None]], advice: str
) -> None:
    assert advice in explain_failure(history(steps), ResultFilter(EVERYTHING), now_utc=60).advice


@pytest.mark.parametrize(
    ("last", "advice", "is_host_up"),
    [(SILENT, "Check that its host is up", False), (REFUSED, "Start the agent", True)],
)
def test_earlier_restarts_do_not_make_a_failed_member_flapping(last, advice, is_host_up) -> None:
    restarts = history([(Step.LEFT, Reason.LEAVE), RETURNED] * 2)
    seen = restarts + history([last, FAILED], at_utc=3600)
    cause = explain_failure(seen, ResultFilter(EVERYTHING), now_utc=3610)
    assert (advice in cause.advice, cause.is_host_up) == (True, is_host_up)
