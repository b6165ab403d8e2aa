"""The messages and timing of one agent in the broadcast tree, with scripted peers."""

from functools import reduce
from math import inf
from random import Random
from typing import NamedTuple

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.messages import Ack, Detour, Page, Pages, Relay
from svcmesh.catalog.replica.sending import flow_control, relay
from svcmesh.catalog.replica.sending.flow_control import Lane
from svcmesh.catalog.replica.sending.relay import (
    ATTEMPTS_MAX,
    BYPASSES_MAX,
    PAGES_PER_STEP,
    TreeRelay,
)
from svcmesh.catalog.replica.sending.tree import BroadcastTree

ROOT, A, B, C, D, E = CHAIN = ["n18", "n5319", "n2412", "n22", "n4111", "n3516"]
"""The positions of these names are so close that each is the only child of the previous one."""
TREE = reduce(BroadcastTree.with_member, CHAIN, BroadcastTree())
LARGE_BYTES = 9000
"""A page of this size travels by TCP, in a packet of its own."""


def page(number, size_bytes=0):
    entries = (Entry(RecordKey("", "x", ""), number, bytes(size_bytes), None),)
    return Page(False, Origin(NodeId("writer"), 1), 0, 0, number - 1, number, False, entries)


class Sent(NamedTuple):
    at: float
    to: str
    kind: str
    numbers: list[int]
    message: object


class Agent:
    """One relay, whose peers send nothing unless the test does it for them."""

    def __init__(self, name, **settings):
        self.name, self.now, self.sent, self.delivered = name, 0.0, [], []
        self.relay = TreeRelay(
            ReplicaConfig(**{"ack_timeout_s": 0.125, **settings}),
            name=name,
            peers=lambda: ["helper"],
            send=self._send,
            deliver=lambda _sender, pages, _: self.delivered.extend(one.through for one in pages),
            now=0.0,
            rng=Random(1),
        )
        self.relay.tree = TREE

    def _send(self, peers, message):
        kind = type(message).__name__.lower()
        if isinstance(message, Relay):
            kind = "up" if message.depth is None else "down"
        numbers = [one.through for one in getattr(message, "pages", ())]
        self.sent += [Sent(self.now, peer, kind, numbers, message) for peer in peers]

    def run(self, duration_s=0.0):
        end_at = self.now + duration_s
        for _ in range(1000):
            if self.relay.deadline_at > end_at:
                self.now = end_at
                return
            self.now = max(self.now, self.relay.deadline_at)
            self.relay.handle_timer(now=self.now)
        pytest.fail("the deadline does not advance")

    def submit(self, *pages):
        self.relay.submit(pages, now=self.now)
        self.run()

    def receive(self, *pages, is_up=False):
        """Receive each page in a packet of its own, from the parent or else from below."""
        depth = None if is_up else CHAIN.index(self.name)
        for one in pages:
            self.relay.handle_relay("sender", Relay(1, 0, depth, (one,)), now=self.now)
            self.run()

    def acknowledge(self, peer, number, *, knows_descendants=True):
        """Receive the acknowledgment of the latest packet to `peer` with this page."""
        *_, packet = (one.message for one in self.sent if one.to == peer and number in one.numbers)
        checksum = TREE.subtree(peer, packet.depth or 0).checksum + (not knows_descendants)
        self.relay.handle_ack(peer, Ack(packet.number, packet.attempt, checksum), now=self.now)

    def times(self, peer, number, kind="down"):
        return [
            one.at
            for one in self.sent
            if (one.to, one.kind) == (peer, kind) and number in one.numbers
        ]

    def numbers(self, peer, kind="down"):
        return [n for one in self.sent if (one.to, one.kind) == (peer, kind) for n in one.numbers]

    def lose_member(self, name):
        self.relay.tree = self.relay.tree.without_member(name)


@pytest.fixture
def window_of_one(monkeypatch):
    for lane in Lane:
        monkeypatch.setitem(flow_control.WINDOW_PACKETS, lane, 1)


# Receiving


@pytest.mark.parametrize("depth", [None, 0, 1, 2])
def test_packet_is_acknowledged_and_copied_to_ancestors_that_its_sender_does_not_know(depth):
    agent = Agent(B)
    agent.relay.handle_relay("sender", Relay(7, 3, depth, (page(1),)), now=0.0)
    agent.run()
    checksum = 0 if depth is None else TREE.subtree(B, depth).checksum
    assert (agent.sent[0].to, agent.sent[0].message) == ("sender", Ack(7, 3, checksum))
    copies = [] if depth is None else [(name, "pages") for name in [ROOT, A][depth:]]
    onward = (A, "up") if depth is None else (C, "down")
    assert [(one.to, one.kind) for one in agent.sent[1:]] == [*copies, onward]
    assert agent.sent[-1].message.depth == (None if depth is None else depth + 1)
    assert agent.delivered == ([] if depth is None else [1])


def test_duplicate_packet_is_acknowledged_but_not_forwarded_again():
    agent = Agent(A)
    agent.receive(page(1), page(1), page(2))
    assert [one.kind for one in agent.sent] == ["ack", "down", "ack", "ack", "down"]


@pytest.mark.parametrize("to", [A, B, "stranger"])
def test_detour_is_delivered_only_to_another_member(to):
    agent = Agent(A)
    agent.relay.handle_detour(Detour(to, (page(1),)))
    expected = [(B, Pages((page(1),), is_answer=False))] if to == B else []
    assert [(one.to, one.message) for one in agent.sent] == expected


def test_acknowledgment_of_a_packet_or_attempt_that_was_never_sent_is_ignored():
    agent = Agent(D)
    agent.receive(page(1))
    number = agent.sent[-1].message.number
    for ack in (Ack(number + 1, 0, 0), Ack(number, 1, 0)):
        agent.relay.handle_ack(E, ack, now=0.0)
    agent.run(0.2)
    assert agent.numbers(E) == [1, 1]


# On the way up


@pytest.mark.parametrize(("name", "pause_s"), [(ROOT, 0.5), (A, 0.25)])
def test_changes_share_batches_at_the_rate_for_the_agents_place_in_the_tree(name, pause_s):
    agent = Agent(name, batch_burst=1, batch_rate_per_s=4, root_batch_rate_per_s=2, ack_timeout_s=1)
    agent.receive(page(1), page(2), page(3), is_up=True)
    agent.relay.handle_timer(now=0.0)
    agent.run(0.9)
    batches = [(one.at, one.numbers) for one in agent.sent if one.numbers]
    assert batches == [(0.0, [1]), (pause_s, [2, 3])]


def test_large_batch_is_sent_in_steps_that_count_as_one_batch():
    agent = Agent(ROOT, batch_burst=1)
    agent.relay.submit([page(n) for n in range(1, 2 * PAGES_PER_STEP + 1)], now=0.0)
    agent.relay.handle_timer(now=0.0)
    assert PAGES_PER_STEP <= len(agent.delivered) < 2 * PAGES_PER_STEP
    agent.run()
    assert len(agent.delivered) == 2 * PAGES_PER_STEP


def test_root_broadcasts_a_page_once_and_its_duplicates_do_not_use_up_the_rate():
    agent = Agent(ROOT, batch_burst=2)
    agent.receive(page(1), page(1), page(1), page(2), is_up=True)
    assert agent.delivered == [1, 2]


def test_agent_passes_on_a_resent_page_even_if_it_has_broadcast_the_page_as_the_root():
    agent = Agent(A)
    agent.receive(page(1), is_up=True)
    agent.lose_member(ROOT)
    agent.receive(page(1), is_up=True)
    agent.relay.tree = TREE
    agent.receive(page(1), is_up=True)
    assert (agent.numbers(ROOT, "up"), agent.delivered) == ([1, 1], [1])


def test_root_accepts_a_resent_page_that_did_not_fit_in_its_queue(monkeypatch):
    monkeypatch.setattr(flow_control, "QUEUED_BYTES_MAX", 1)
    agent = Agent(ROOT)
    agent.submit(page(1), page(2))
    agent.receive(page(2), is_up=True)
    assert agent.delivered == [1, 2]


def test_origin_resends_once_each_change_that_has_not_come_back_down():
    agent = Agent(E)
    agent.submit(page(1), page(2))
    agent.acknowledge(D, 1)
    agent.receive(page(1))
    agent.run(relay.ECHO_TIMEOUT_S)
    agent.acknowledge(D, 2)
    agent.run(10)
    assert (agent.times(D, 1, "up"), agent.times(D, 2, "up")) == ([0], [0, relay.ECHO_TIMEOUT_S])


def test_silent_ancestors_are_bypassed_in_turn_and_the_origin_then_acts_as_the_root():
    agent = Agent(B)
    agent.submit(page(1))
    agent.run(0.25)
    assert [(one.at, one.to, one.kind) for one in agent.sent] == [
        (0.0, A, "up"),
        (0.125, ROOT, "up"),
        (0.25, ROOT, "down"),
        (0.25, A, "down"),
    ]


def test_child_that_acts_for_a_failed_root_delivers_the_change_and_sends_the_root_no_copy():
    agent = Agent(A)
    agent.submit(page(1))
    agent.lose_member(ROOT)
    agent.run(0.125)
    assert [(one.to, one.kind) for one in agent.sent] == [(ROOT, "up"), (B, "down")]
    assert (agent.delivered, agent.sent[-1].message.depth) == ([1], 2)


def test_parent_that_acknowledges_other_packets_gets_one_retransmission_before_it_is_bypassed():
    agent = Agent(B)
    agent.receive(page(1), page(2), is_up=True)
    agent.acknowledge(A, 2, knows_descendants=False)
    agent.run(0.4)
    assert (agent.times(A, 1, "up"), agent.times(ROOT, 1, "up")) == (
        [0, 0.125],
        [relay.SLOW_PEER_S],
    )
    assert not agent.numbers(B)


# On the way down


def test_silent_child_gets_limited_retransmissions_and_later_ones_also_take_a_detour():
    agent = Agent(D)
    agent.receive(page(1))
    agent.run(10)
    assert agent.times(E, 1) == [0, 0.125, 0.375, 0.875]
    assert agent.times("helper", 1, "detour") == [0.375, 0.875]
    assert (agent.relay.deadline_at, agent.relay.timeouts) == (inf, ATTEMPTS_MAX)


def test_child_that_has_failed_gets_neither_retransmissions_nor_its_backlog(window_of_one):
    agent = Agent(C)
    agent.receive(page(1), page(2))
    agent.run(0.125)
    agent.lose_member(D)
    agent.acknowledge(E, 1)
    agent.run(0.25)
    assert (agent.numbers(D), agent.numbers(E)) == ([1, 1], [1, 2])
    assert not agent.numbers("helper", "detour")


def test_backlog_of_a_child_that_fails_early_still_reaches_its_descendants(window_of_one):
    agent = Agent(C)
    agent.receive(page(1), page(2))
    agent.lose_member(D)
    agent.run(10)
    assert set(agent.numbers(E)) == {1, 2}


@pytest.mark.parametrize("silent_peers_max", [1, 8])
@pytest.mark.parametrize(("name", "peer", "kind"), [(B, A, "up"), (ROOT, A, "down")])
def test_abandoned_packet_frees_its_slot_in_the_window(
    monkeypatch, window_of_one, silent_peers_max, name, peer, kind
):
    monkeypatch.setattr(relay, "SILENT_PEERS_MAX", silent_peers_max)
    agent = Agent(name)
    for number in (1, 2):
        agent.submit(page(number))
        assert agent.times(peer, number, kind) == [agent.now]
        agent.run(10)
        assert agent.relay.deadline_at == inf


def test_upward_packet_waits_for_a_root_whose_window_is_stalled(window_of_one):
    agent = Agent(A)
    agent.submit(page(1))
    agent.run(0.6)
    agent.submit(page(2))
    assert agent.numbers(ROOT, "up") == [1]
    agent.acknowledge(ROOT, 1)
    assert agent.numbers(ROOT, "up") == [1, 2]


def test_only_a_limited_number_of_levels_is_bypassed():
    agent = Agent(ROOT)
    agent.submit(page(1))
    agent.run(10)
    assert [name for name in CHAIN if agent.numbers(name)] == CHAIN[1 : 2 + BYPASSES_MAX]


@pytest.mark.parametrize("knows_descendants", [False, True])
def test_child_that_acknowledges_is_bypassed_only_if_it_has_other_descendants(knows_descendants):
    agent = Agent(A)
    agent.receive(page(1))
    agent.acknowledge(B, 1, knows_descendants=knows_descendants)
    agent.run(0.2)
    assert (agent.numbers(B), agent.numbers(C)) == ([1], [] if knows_descendants else [1, 1])


def test_bypassing_ends_at_all_levels_when_the_child_acknowledges_late(window_of_one):
    agent = Agent(ROOT)
    agent.submit(page(1))
    agent.run(0.25)
    assert agent.numbers(C) == [1]
    agent.acknowledge(A, 1)
    earlier = len(agent.sent)
    agent.acknowledge(C, 1, knows_descendants=False)
    agent.run(10)
    assert (agent.sent[earlier:], agent.relay.deadline_at) == ([], inf)
    agent.submit(page(2))
    agent.run(0.5)
    assert 2 in agent.numbers(B)


def test_waiting_bypass_is_dropped_when_the_child_acknowledges_late():
    agent = Agent(C)
    agent.receive(page(1, LARGE_BYTES), page(2, LARGE_BYTES))
    agent.run(0.125)
    assert agent.numbers(E) == [1]
    agent.acknowledge(D, 2)
    agent.acknowledge(E, 1)
    assert agent.numbers(E) == [1]


def test_window_shrinks_for_a_bypass_and_has_its_full_size_again_afterward():
    agent = Agent(C)
    agent.receive(page(1, LARGE_BYTES))
    agent.acknowledge(D, 1, knows_descendants=False)
    agent.acknowledge(E, 1)
    agent.lose_member(D)
    agent.receive(*(page(number, LARGE_BYTES) for number in (2, 3, 4)))
    assert agent.numbers(E) == [1, 2, 3]


def test_backlog_bypasses_a_child_after_two_timeouts_and_only_until_it_replies(window_of_one):
    agent = Agent(C)
    agent.receive(page(1), page(2))
    agent.run(0.125)
    agent.acknowledge(E, 1)
    agent.receive(page(3))
    assert agent.numbers(E) == [1]
    agent.run(0.25)
    for number in (2, 3):
        agent.acknowledge(E, number)
    agent.receive(page(4))
    agent.acknowledge(E, 4)
    agent.acknowledge(D, 1)
    agent.receive(page(5))
    assert agent.numbers(E) == [1, 2, 3, 4]
    assert agent.numbers(D) == [1, 1, 1, 2]


def test_brief_backlog_does_not_bypass_a_child_that_acknowledges_other_packets(monkeypatch):
    monkeypatch.setattr(relay, "SLOW_PEER_S", 2.0)
    agent = Agent(C)
    agent.receive(*(page(number, LARGE_BYTES) for number in range(1, 6)))
    agent.acknowledge(D, 2)
    agent.run(0.375)
    for number in (1, 3):
        agent.acknowledge(E, number)
    assert agent.numbers(E) == [1, 3]


@pytest.mark.parametrize(("size_bytes", "expected"), [(0, [C]), (LARGE_BYTES, [])])
def test_only_a_small_packet_for_a_direct_child_takes_a_detour_past_a_stalled_window(
    window_of_one, size_bytes, expected
):
    agent = Agent(B)
    agent.receive(page(1, size_bytes))
    agent.run(0.6)
    agent.receive(page(2, size_bytes))
    detours = [one.message.to for one in agent.sent if (one.kind, one.numbers) == ("detour", [2])]
    assert detours == expected


def test_timeout_grows_with_the_round_trip_time_up_to_a_limit(monkeypatch):
    monkeypatch.setattr(relay, "SLOW_PEER_S", 2.0)
    agent, timeouts_s = Agent(D), []
    for number, round_trip_s in enumerate([0.1, 100.0, 0.0], 1):
        agent.receive(page(number))
        timeouts_s.append(agent.relay.deadline_at - agent.now)
        agent.now += round_trip_s
        agent.acknowledge(E, number)
    assert timeouts_s[0] < timeouts_s[1] < timeouts_s[2] == pytest.approx(relay.ACK_TIMEOUT_MAX_S)


def test_acknowledgments_in_any_order_leave_only_the_deadlines_of_the_other_packets():
    agent = Agent(D)
    agent.receive(page(1), page(2), page(3))
    agent.acknowledge(E, 2)
    agent.run(0.125)
    assert agent.numbers(E) == [1, 2, 3, 1, 3]


# An agent that receives nothing


@pytest.fixture
def deaf(monkeypatch):
    """An agent that has attributed its parent's silence to a local fault."""
    monkeypatch.setattr(relay, "SILENT_PEERS_MAX", 1)
    agent = Agent(B)
    agent.submit(page(1))
    agent.run(10)
    return agent


def test_agent_that_receives_nothing_neither_bypasses_nor_resends(deaf):
    assert [(one.to, one.kind) for one in deaf.sent] == [(A, "up")]
    assert (deaf.relay.deadline_at, deaf.relay.timeouts) == (inf, 1)


@pytest.mark.parametrize("received", [Ack(99, 0, 0), Relay(1, 0, None, ())])
def test_agent_bypasses_again_after_it_has_received_anything(deaf, received):
    deaf.submit(page(2))
    handle = deaf.relay.handle_ack if isinstance(received, Ack) else deaf.relay.handle_relay
    handle(C, received, now=deaf.now)
    deaf.run(0.2)
    assert deaf.numbers(ROOT, "up") == [2]


@pytest.mark.parametrize("deaf_s", [0.2, 10])
def test_downward_packet_keeps_its_remaining_attempts_while_nothing_is_received(deaf, deaf_s):
    deaf.lose_member(ROOT)
    deaf.lose_member(A)
    deaf.submit(page(3))
    deaf.run(deaf_s)
    assert deaf.numbers(C).count(3) == 1
    deaf.relay.handle_ack(C, Ack(99, 0, 0), now=deaf.now)
    deaf.run(0.2)
    assert deaf.numbers(C).count(3) == (2 if deaf_s < 1 else 1)
