"""Unexpected dead messages wait for a refutation."""

import pytest

from gossip.swim.events import NodeGone
from gossip.wire.messages import (
    Suspect,
)
from tests.gossip.machines import (
    ME,
    address,
    alive,
    dead,
    of_type,
)
from tests.gossip.swim.bench import addressed
from tests.gossip.swim.hubs.bench import HubBench, recipients


@pytest.mark.parametrize(
    ("roles", "state", "accuser", "warned"),
    [
        ("o Hoo", "alive", "m1", [2]),
        ("o Hod", "alive", "m3", [2]),
        ("o Hdo", "alive", "m3", [1]),
        ("o Hoo", "alive", "m3", [2]),
        ("o Hoo", "alive", "unknown", [2]),
        ("o odo", "alive", "m3", [2]),
        ("o Hod", "alive", "m2", []),
        ("o Hod", "suspect", "m1", []),
    ],
)
def test_death_is_delayed_unless_it_is_a_leave_or_was_suspected(roles, state, accuser, warned):
    bench = HubBench(roles)
    bench.put(2, state)
    bench.run_for(1)
    assert recipients(Suspect, bench.receive(dead("m2", 1, accuser))) == warned
    assert bench.delays(NodeGone, 1) == ([0.5] if warned else [])
    assert bench.entry(2).is_gone


@pytest.mark.parametrize("suspected_s", [0, 0.9])
def test_death_is_delayed_if_the_suspicion_has_only_just_begun(suspected_s):
    bench = HubBench("o Hoo")
    bench.run_for(2)
    bench.put(2, "suspect")
    bench.run_for(suspected_s)
    assert recipients(Suspect, bench.receive(dead("m2", 1, "m3"))) == [2]
    assert bench.delays(NodeGone, 1) == [0.5]


@pytest.mark.parametrize(("incarnation", "state"), [(1, "alive"), (2, "dead")])
def test_delayed_death_is_refuted_unless_a_newer_one_has_replaced_it(incarnation, state):
    bench = HubBench("o Ho")
    for message in dead("m2", 1, "m1"), alive(2, 2), dead("m2", incarnation, "m1"):
        bench.receive(message)
    assert not of_type(NodeGone, bench.effects)
    bench.run_for(1)
    assert bench.state(2) == state


@pytest.mark.parametrize(("about", "incarnation"), [("m2", 0), ("unknown", 1), (ME, 1)])
def test_death_that_is_stale_unknown_or_local_is_not_delayed(about, incarnation):
    assert addressed(Suspect, HubBench("o Ho").receive(dead(about, incarnation, "m1"))) == []


@pytest.mark.parametrize(
    ("incarnation", "sender", "delays"), [(1, 3, []), (9, 2, []), (9, 3, [0.5])]
)
def test_leave_is_delayed_only_if_another_host_may_have_sent_it(incarnation, sender, delays):
    bench = HubBench("o Hoo")
    bench.receive(dead("m2", incarnation, "m2"), address(sender))
    assert bench.delays(NodeGone, 1) == delays
    assert bench.state(2) == "left"


def test_member_can_refute_the_leave_of_another_host_with_its_name():
    bench = HubBench("o Hoo")
    assert recipients(Suspect, bench.receive(dead("m2", 9, "m2"), address(3))) == [2]
    bench.receive(alive(2, 10))
    bench.run_for(1)
    assert not of_type(NodeGone, bench.effects)
