"""Asking hubs whether they reach a member, and answering such requests as a hub."""

from unittest.mock import Mock

import pytest

from gossip.swim.hubs.pings import HubAnswer, HubPinger
from gossip.wire.messages import (
    IndirectPing,
    Nack,
)
from tests.gossip.machines import (
    address,
    messages,
)
from tests.gossip.swim.hubs.bench import HubBench


@pytest.mark.parametrize(
    ("replies", "answer", "delay_s"),
    [
        ("ack nack", HubAnswer.REACHED, 0),
        ("nack ack", HubAnswer.REACHED, 0),
        ("nack refusal ack", HubAnswer.NOT_REACHED, 0),
        ("nack", HubAnswer.NOT_REACHED, 0.5),
        ("refusal refusal", HubAnswer.NONE, 0),
        ("", HubAnswer.NONE, 0.5),
    ],
)
def test_request_ends_at_an_ack_or_when_no_hub_is_left_to_wait_for(replies, answer, delay_s):
    bench, then = HubBench("o HHo"), Mock()
    pinger, now = HubPinger(bench.context, bench.packets), bench.now
    seq_no = messages(bench.call(pinger.ask, bench.entry(3), then=then))[0].seq_no
    for number, reply in enumerate(replies.split(), 1):
        if reply == "ack":
            pinger.handle_ack(seq_no, now=now)
        elif reply == "nack":
            pinger.handle_nack(seq_no, address(number), now=now)
        else:
            pinger.handle_refused(address(number), now=now)
    bench.run_for(1)
    then.assert_called_once_with(answer, now + delay_s)


@pytest.mark.parametrize(("roles", "count"), [("o H", 0), ("o HH", 1), ("o oHHHH", 3)])
def test_up_to_three_hubs_other_than_the_target_are_asked(roles, count):
    bench, then = HubBench(roles), Mock()
    effects = bench.call(HubPinger(bench.context, bench.packets).ask, bench.entry(1), then=then)
    assert (len(effects), then.called) == (count, count == 0)
    bench.run_for(1)
    assert then.call_count == 1


@pytest.mark.parametrize(("own", "at_once", "later"), [("H", [2], [3]), ("o", [], [2, 3])])
def test_only_a_hub_nacks_at_once_if_the_port_of_the_target_is_closed(own, at_once, later):
    bench = HubBench(f"{own} ooo")
    for number in (2, 3):
        bench.receive(IndirectPing(number, address(number).packed, 7946, "", True), address(1))
    refused = bench.call(bench.swim.handle_refused, address(2))
    assert messages(refused) == [*map(Nack, at_once)]
    assert messages(bench.run_for(1)) == [*map(Nack, later)]
