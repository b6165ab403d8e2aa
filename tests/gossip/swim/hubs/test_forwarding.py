"""Rumors pass through the hubs, at a bounded rate."""

from math import inf

import pytest

from gossip.swim.extensions import announcer
from gossip.swim.hubs import fanout
from gossip.wire.messages import (
    Alive,
    Suspect,
    UserMessage,
)
from tests.gossip.machines import (
    ME,
    address,
    alive,
    sent,
    suspect,
)
from tests.gossip.swim.bench import addressed
from tests.gossip.swim.hubs.bench import HubBench, recipients


def forward(bench, *payloads, is_own=False):
    for payload in payloads:
        bench.call(bench.swim.forward_user_rumor, payload, is_own=is_own)


@pytest.mark.parametrize(
    ("roles", "is_own", "expected"),
    [("o HHd", True, [1, 2]), ("o HHd", False, []), ("H Hod", False, [1, 3]), ("H Ho", True, [])],
)
def test_own_rumors_go_to_the_hubs_which_forward_all_for_dependents(roles, is_own, expected):
    bench = HubBench(roles)
    for _ in range(2):
        bench.effects.clear()
        forward(bench, b"news", is_own=is_own)
        bench.run_for(1)
        assert recipients(UserMessage, bench.effects) == expected


@pytest.mark.parametrize(
    ("roles", "message", "expected"),
    [
        ("o Hod", suspect("m2", 1, ME), [1]),
        ("o Hoo", suspect("m2", 1, ME), []),
        ("d HoH", suspect("m2", 1, "m1"), [1, 3]),
        ("d HoH", suspect("m2", 1, "m9"), []),
        ("d Ho", suspect("m2", 1, "m1"), []),
        ("o HoHd", suspect("m2", 1, "m1"), []),
        ("o Hod", alive(2, 2), []),
    ],
)
def test_suspicion_goes_to_the_hubs_if_they_may_miss_it(roles, message, expected):
    effects = HubBench(roles).receive(message)
    assert [one.to for one in sent(effects) if one.messages == (message,)] == [
        *map(address, expected)
    ]


def test_change_of_the_local_member_goes_to_the_hubs():
    bench = HubBench("o Ho")
    assert recipients(Alive, bench.call(bench.swim.set_meta, b"new")) == [1]


def test_hub_announces_itself_once_and_gives_new_dependents_the_recent_rumors():
    bench = HubBench("H oo")
    forward(bench, b"expired")
    bench.run_for(1)
    forward(bench, b"recent")
    bench.run_for(fanout.RETAINED_S - 1)
    for number in (1, 2):
        bench.run_for(0.5)
        bench.set_role(number, "d")
        bench.notice_roles()
        found = addressed(UserMessage | Alive, bench.run_for(0))
        assert found == [
            (address(number), one) for one in (UserMessage(b"recent"), bench.context.local)
        ]


@pytest.mark.parametrize(("size", "count", "parts"), [(1, 300, [232, 68]), (600, 3, [2, 1])])
def test_forwarded_packets_are_limited_in_parts_bytes_and_rate(size, count, parts):
    bench = HubBench("H d")
    forward(bench, *[bytes(size)] * count)
    timeline = [(delay_s, len(packet.parts)) for delay_s, packet in bench.timeline(1)]
    assert timeline == [(0, parts[0]), (0.008, parts[1])]


def test_oversized_update_goes_alone_and_former_recipients_get_nothing():
    bench = HubBench("H Hd")
    queue = fanout.Fanout(bench.topology, len, room_bytes=4)
    for update in ("large", "next"):
        queue.add(update, now=0)
    assert queue.take_batch(now=0) == [(["large"], ["m1", "m2"])]
    bench.set_role(2, "o")
    assert (queue.take_batch(now=queue.deadline_at), queue.deadline_at) == ([], inf)


@pytest.mark.parametrize(
    ("roles", "told"),
    [("H ood", [2, 2]), ("o oHd", [2, 2, 2]), ("o od", [2, 2, 2]), ("H oo", [2, 2, 2])],
)
def test_announcements_skip_dependents_and_have_a_budget_on_their_hub(monkeypatch, roles, told):
    monkeypatch.setattr(announcer, "HUB_DATAGRAMS_BURST", 6)
    bench = HubBench(roles)
    sender, effects = announcer.Announcer(bench.context, bench.effects.append, now=bench.now), []
    bench.put(1, "suspect")
    bench.run_for(0)
    for _ in range(3):
        bench.call(sender.announce, bench.entry(1), suspect("m1", 1, ME))
        effects += bench.run_for(0)
    assert recipients(Suspect, effects) == told
    assert bench.topology.is_overloaded(bench.now) == (len(told) < 3)
