"""Tests the advice for a member that was declared failed."""

import pytest

from gossip.swim.history import Reason, StateChange, Step
from gossip.types import Incarnation, MemberName
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.failure_cause import explain_failure

SILENT, REFUSED = (Step.SUSPECTED, Reason.TIMEOUT), (Step.CONFIRMED, Reason.REFUSED)
FAILED, RETURNED = (Step.FAILED, Reason.TIMEOUT), (Step.RETURNED, None)
REFUTED = (Step.REFUTED, None)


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
    seen = [
        StateChange(0.0, step, MemberName("n2"), reason, Incarnation(1)) for step, reason in steps
    ]
    assert advice in explain_failure(seen, ResultFilter(EVERYTHING)).advice
