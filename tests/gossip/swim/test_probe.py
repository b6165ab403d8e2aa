"""The deadlines and the result of one probe round."""

import pytest

from gossip.swim.probe import ProbeRound
from gossip.types import Incarnation, SeqNo
from tests.gossip.machines import name


def new_round():
    return ProbeRound(name(1), Incarnation(1), SeqNo(1), timeout_s=0.5, period_s=4.0, now=0.0)


@pytest.mark.parametrize(("stall_at", "deadline_at"), [(1.0, 4.0), (9.0, 9.5)])
def test_stall_leaves_a_full_probe_timeout_and_never_shortens_the_round(stall_at, deadline_at):
    probe = new_round()
    probe.handle_timer(now=0.5)
    probe.handle_stall(now=stall_at)
    assert probe.deadline_at == deadline_at


@pytest.mark.parametrize("event", [ProbeRound.handle_stall, ProbeRound.handle_timer])
def test_ack_is_not_a_round_trip_sample_after_a_stall_or_the_timeout(event):
    probe = new_round()
    assert probe.is_direct()
    event(probe, now=0.5)
    assert not probe.is_direct()


@pytest.mark.parametrize(
    ("is_slow", "delta", "counted"), [(False, 2, [True, True, False]), (True, 0, [False] * 3)]
)
def test_late_nacks_offset_at_most_the_health_penalty(is_slow, delta, counted):
    probe = new_round()
    probe.is_target_slow = is_slow
    probe.expect_nacks(2)
    assert (probe.failure_delta, probe.has_nack) == (delta, False)
    assert [probe.handle_nack() for _ in range(3)] == counted
    assert probe.has_nack
