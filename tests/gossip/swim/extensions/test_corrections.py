"""Replies to stale messages."""

import pytest

from tests.gossip.machines import ME, address, alive, dead, name, node, suspect
from tests.gossip.swim.bench import SwimBench, addressed


@pytest.mark.parametrize(
    ("state", "sender", "recipients", "correction"),
    [
        ("alive", 2, [2], alive(1, 5)),
        ("suspect", 2, [2], alive(1, 5)),
        ("dead", 2, [1], suspect(name(1), 5, "me")),
        ("left", 2, [2, 1], dead(name(1), 5, "m1")),
        ("left", 1, [1], dead(name(1), 5, "m1")),
    ],
)
def test_stale_message_gets_exactly_the_correction_for_the_members_state(
    state, sender, recipients, correction
):
    bench = SwimBench(3)
    bench.receive(alive(1, 5))
    bench.put(1, state)
    for stale in alive(1, 4), suspect(name(1), 4, "x"), dead(name(1), 4, "x"):
        replies = addressed(object, bench.receive(stale, address(sender)))
        assert replies == [(address(number), correction) for number in recipients]
        assert (bench.state(1), bench.entry(1).incarnation) == (state, 5)


def test_stale_entry_of_an_incoming_push_pull_has_no_address_to_correct():
    bench = SwimBench(1)
    bench.receive(alive(1, 5))
    assert bench.receive_state(node(1, 4)) == []


def test_leaving_member_sends_a_correction_about_itself_only_to_the_sender():
    bench = SwimBench(2, incarnation=5)
    bench.call(bench.swim.leave)
    assert [one.to for one in bench.receive(suspect(ME, 4, "m1"), address(1))] == [address(1)]
