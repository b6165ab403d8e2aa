"""What a member's suspicion history says about its silence."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest

from gossip.swim.extensions.history import Reason, StateChange, Step
from svcmesh.cluster.common.suspicion_text import PROBE_S, silent_s, verdict

TIMED_OUT = StateChange(0, Step.SUSPECTED, "n1", Reason.TIMEOUT, 1)
REFUSED = StateChange(0, Step.FAILED, "n2", Reason.REFUSED, 1)
REFUTED = StateChange(0, Step.REFUTED, "web", None, 2)


def gossip_with(steps):
    return SimpleNamespace(accusations=lambda _: list(steps.items()))


@pytest.mark.parametrize(
    ("steps", "expected_s"),
    [
        ({}, 0),
        ({90: TIMED_OUT, 95: REFUSED}, 10 + PROBE_S),
        ({80: TIMED_OUT, 81: REFUTED, 95: REFUSED}, 5),
        ({200: REFUSED}, 0),
    ],
)
def test_silence_begins_with_the_first_suspicion_that_was_not_refuted(steps, expected_s):
    with patch("time.time", lambda: 100):
        assert silent_s(gossip_with(steps), "web") == expected_s


def test_verdict_names_the_member_that_declared_the_failure():
    assert "failed by n2" in verdict(gossip_with({90: TIMED_OUT, 95: REFUSED}), "web")
