"""The tree broadcast on its own, without anti-entropy to hide what it misses."""

from collections import Counter
from functools import cache, reduce
from math import inf
from random import Random

import pytest

from svcmesh.catalog.records import HealthStatus, NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.messages import Ack, Detour, Page, Pages, Relay
from svcmesh.catalog.replica.sending import flow_control, relay
from svcmesh.catalog.replica.sending.relay import TreeRelay
from svcmesh.catalog.replica.sending.tree import BroadcastTree
from svcmesh.simulate.clock import VirtualClock
from tests.svcmesh.catalog.replica.rows import check

NAMES = [f"n{n}" for n in range(150)]
LATENCY_S = 0.001


@cache
def full_tree():
    return reduce(BroadcastTree.with_member, NAMES, BroadcastTree())


def ancestors(name):
    """Return the ancestors, starting with the parent."""
    return full_tree().ancestors(name)[::-1]


LEAF = max(NAMES, key=lambda name: len(ancestors(name)))
ROOT = ancestors(LEAF)[-1]
OUTSIDER = next(
    name for name in NAMES if ancestors(name) == (ROOT,) and name not in ancestors(LEAF)
)
"""A child of the root that is not above `LEAF`."""


class Pool:
    """Relays on a network that drops the packets for which `drops(sender, receiver)` is true."""

    def __init__(self, drops=lambda _sender, _receiver: False, latency_s=LATENCY_S):
        self.clock, self.drops, self.latency_s = VirtualClock(), drops, latency_s
        self.arrived_at = {name: {} for name in NAMES}
        self.copies, self.sent = Counter(), Counter()
        self.relays = {name: self._relay(name) for name in NAMES}
        self._changes = 0

    def _relay(self, name):
        one = TreeRelay(
            ReplicaConfig(),
            name=name,
            peers=lambda: [peer for peer in NAMES if peer != name],
            send=lambda peers, message: self._send(name, peers, message),
            deliver=lambda _sender, pages, _now: self._deliver(name, pages),
            now=0.0,
            rng=Random(name),
        )
        one.tree = full_tree()
        return one

    def publish(self, name, size_bytes=0, body=None):
        self._changes += 1
        number = self._changes
        entry = Entry(RecordKey("", "c", "check"), number, bytes(size_bytes), body)
        entries = (entry,) if size_bytes else ()
        page = Page(False, Origin(NodeId(name), 1), 0, 0, number - 1, number, False, entries)
        self.relays[name].submit([page], now=self.clock.now)
        self._arm(name)
        return number

    def missing(self, number):
        return {name for name in NAMES if number not in self.arrived_at[name]}

    def _deliver(self, name, pages):
        for page in pages:
            self.copies[name] += 1
            self.arrived_at[name].setdefault(page.through, self.clock.now)

    def _send(self, sender, peers, message):
        for peer in peers:
            assert peer != sender
            self.sent[sender] += 1
            if not self.drops(sender, peer):
                self.clock.post(self.latency_s, self._receive, sender, peer, message)

    def _receive(self, sender, name, message):
        one, now = self.relays[name], self.clock.now
        if sender not in one.tree:
            return
        match message:
            case Relay():
                one.handle_relay(sender, message, now=now)
            case Ack():
                one.handle_ack(sender, message, now=now)
            case Detour():
                one.handle_detour(message)
            case Pages():
                self._deliver(name, message.pages)
        self._arm(name)

    def _arm(self, name):
        if (at := self.relays[name].deadline_at) < inf:
            self.clock.post_at(max(at, self.clock.now), self._wake, name)

    def _wake(self, name):
        if self.relays[name].deadline_at <= self.clock.now:
            self.relays[name].handle_timer(now=self.clock.now)
            self._arm(name)


@pytest.mark.parametrize("origin", [LEAF, ROOT])
def test_idle_pool_delivers_a_change_once_and_without_delay(origin):
    pool = Pool()
    number = pool.publish(origin)
    pool.clock.run_for(2 * len(ancestors(LEAF)) * LATENCY_S + 1e-6)
    assert not pool.missing(number)
    pool.clock.run_for(10)
    assert set(pool.copies.values()) == {1}
    assert all(one.deadline_at == inf and not one.timeouts for one in pool.relays.values())


def test_changes_of_many_origins_share_packets():
    pool, rng = Pool(), Random(1)
    for _ in range(100):
        pool.publish(rng.choice(NAMES))
        pool.clock.run_for(0.01)
    pool.clock.run_for(0.5)
    assert set(pool.copies.values()) == {100}
    # A leaf sends one acknowledgment for each packet.
    assert pool.sent[LEAF] <= 14


@pytest.mark.parametrize("origin", [LEAF, OUTSIDER])
@pytest.mark.parametrize("crashed", [[ROOT], ancestors(LEAF)[:1], ancestors(LEAF)[-3:]])
def test_crashed_ancestors_are_bypassed(origin, crashed):
    pool = Pool(lambda _, receiver: receiver in crashed)
    number = pool.publish(origin)
    pool.clock.run_for(0.11 * 2 * len(crashed))
    assert pool.missing(number) == set(crashed)
    pool.clock.run_for(10)
    assert all(one.deadline_at == inf for one in pool.relays.values())


def test_change_that_a_crashing_ancestor_had_queued_is_sent_again():
    crashed = []
    pool = Pool(lambda sender, receiver: sender in crashed or receiver in crashed)
    for _ in range(ReplicaConfig().batch_burst):
        pool.publish(OUTSIDER)
        pool.clock.run_for(0.01)
    number = pool.publish(LEAF)
    pool.clock.run_for(0.02)
    crashed.append(ROOT)
    pool.clock.run_for(0.5)
    assert pool.missing(number) == set(NAMES) - {ROOT}
    pool.clock.run_for(1)
    assert pool.missing(number) == set()


def test_root_that_fails_during_the_wait_is_bypassed():
    pool = Pool(lambda _, receiver: receiver == ROOT)
    number = pool.publish(OUTSIDER)
    pool.clock.run_for(0.05)
    pool.relays[OUTSIDER].tree = full_tree().without_member(ROOT)
    pool.clock.run_for(0.1)
    assert pool.missing(number) == {ROOT}


@pytest.mark.parametrize("seed", range(5))
def test_lost_packets_are_retransmitted(seed):
    rng = Random(seed)
    pool = Pool(lambda *_: rng.random() < 0.1)
    number = pool.publish(rng.choice(NAMES))
    pool.clock.run_for(2)
    assert not pool.missing(number)
    assert pool.copies.total() < 2 * len(NAMES)


def test_member_that_its_parent_cannot_reach_gets_a_detour():
    pool = Pool(lambda sender, receiver: receiver == LEAF and sender in ancestors(LEAF))
    number = pool.publish(OUTSIDER)
    pool.clock.run_for(1)
    assert not pool.missing(number)


def test_member_that_its_parent_does_not_know_is_reached_by_another_ancestor():
    pool = Pool()
    for name in ancestors(LEAF)[:2]:
        pool.relays[name].tree = full_tree().without_member(LEAF)
    number = pool.publish(OUTSIDER)
    pool.clock.run_for(0.05)
    assert not pool.missing(number)


def test_member_that_the_root_does_not_know_is_reached_by_its_child():
    pool = Pool()
    pool.relays[ROOT].tree = full_tree().without_member(ancestors(LEAF)[-2])
    number = pool.publish(OUTSIDER)
    pool.clock.run_for(0.05)
    assert not pool.missing(number)


def test_member_lists_that_lack_5_percent_miss_fewer_than_1_percent():
    missing = 0
    for seed in range(5):
        pool, rng = Pool(), Random(seed)
        for name, one in pool.relays.items():
            unknown = [other for other in rng.sample(NAMES, len(NAMES) // 20) if other != name]
            one.tree = reduce(BroadcastTree.without_member, unknown, one.tree)
        number = pool.publish(rng.choice(NAMES))
        pool.clock.run_for(2)
        missing += len(pool.missing(number))
    assert missing < 0.01 * 5 * len(NAMES)


def test_timeout_adapts_to_a_slow_network():
    pool = Pool(latency_s=0.1)
    for _ in range(8):
        pool.copies.clear()
        pool.publish(LEAF)
        pool.clock.run_for(5)
    assert set(pool.copies.values()) == {1}


def test_isolated_agent_gives_up():
    pool = Pool(lambda sender, _: sender == LEAF)
    pool.publish(LEAF)
    pool.clock.run_for(10)
    assert pool.relays[LEAF].deadline_at == inf
    assert pool.sent[LEAF] < 20 * len(NAMES)


def test_agent_that_receives_nothing_does_not_multiply_its_changes():
    pool = Pool(lambda _, receiver: receiver == LEAF)
    pool.publish(LEAF)
    pool.clock.run_for(10)
    assert pool.sent[LEAF] < 20
    pool.copies.clear()
    number = pool.publish(LEAF)
    pool.clock.run_for(10)
    assert pool.missing(number) == {LEAF}
    assert set(pool.copies.values()) == {1}


def test_many_silent_peers_are_bypassed_if_other_peers_acknowledge():
    """All timeouts for a packet fire together, after the last of its acknowledgments."""
    children = [name for name in NAMES if ancestors(name) == (ROOT,)]
    grandchildren = [name for name in NAMES if len(ancestors(name)) == 2]
    crashed = {*children[1:], *grandchildren[::2]}
    pool = Pool(lambda _, receiver: receiver in crashed)
    number = pool.publish(ROOT)
    pool.clock.run_for(1)
    assert pool.missing(number) == crashed


def test_agent_that_receives_again_resumes_bypassing():
    pool = Pool(lambda _, receiver: receiver == LEAF)
    pool.publish(LEAF)
    pool.clock.run_for(10)
    pool.drops = lambda _, receiver: receiver == ancestors(LEAF)[0]
    pool.publish(OUTSIDER)
    pool.clock.run_for(10)
    number = pool.publish(LEAF)
    pool.clock.run_for(1)
    assert pool.missing(number) == {ancestors(LEAF)[0]}


def test_silent_child_is_bypassed_once_however_few_packets_are_remembered(monkeypatch):
    def packets_of_isolated_root():
        pool = Pool(lambda sender, _: sender == ROOT)
        pool.publish(ROOT)
        pool.clock.run_for(10)
        return pool.sent[ROOT]

    monkeypatch.setattr(relay, "SILENT_PEERS_MAX", len(NAMES))
    expected = packets_of_isolated_root()
    monkeypatch.setattr(relay, "FORWARDED_MAX", 2)
    assert packets_of_isolated_root() == expected


def test_queue_is_bounded(monkeypatch):
    monkeypatch.setattr(flow_control, "QUEUED_BYTES_MAX", 640)
    monkeypatch.setattr(flow_control, "encoded_bytes", lambda _page: 64)
    pool = Pool()
    for _ in range(50):
        pool.publish(LEAF)
    pool.clock.run_for(0.5)
    assert pool.copies[ROOT] == 10


CHILDREN = full_tree().subtree(ROOT, 0).children


@pytest.mark.parametrize(("size_bytes", "changes", "window"), [(900, 40, 32), (2000, 30, 2)])
def test_sender_waits_for_acknowledgments_and_sends_each_packet_once(size_bytes, changes, window):
    pool = Pool(latency_s=0.02)
    for _ in range(changes):
        pool.publish(ROOT, size_bytes)
    pool.clock.run_for(0.03)
    assert pool.sent[ROOT] == window * len(CHILDREN)
    pool.clock.run_for(2)
    assert [pool.copies[name] for name in NAMES] == [changes] * len(NAMES)


def test_large_pages_share_a_message():
    pool = Pool()
    for _ in range(14):
        pool.publish(ROOT, 2000)
    pool.clock.run_for(1)
    assert pool.sent[ROOT] == 2 * len(CHILDREN)


def test_small_change_does_not_wait_for_large_ones():
    pool = Pool(latency_s=0.02)
    large = [pool.publish(LEAF, 9000) for _ in range(50)]
    small = pool.publish(LEAF, 100)
    pool.clock.run_for(0.3)
    assert not pool.missing(small)
    assert pool.missing(large[-1]) == set(NAMES)


def test_status_does_not_wait_for_long_outputs_that_fit_in_a_datagram():
    pool = Pool(latency_s=0.02)
    failed = check("c", HealthStatus.CRITICAL, "x" * 700)
    outputs = [pool.publish(LEAF, 800, failed) for _ in range(500)]
    status = pool.publish(LEAF, 400, check("c", HealthStatus.CRITICAL, "x" * 300))
    pool.clock.run_for(0.3)
    assert not pool.missing(status)
    assert pool.missing(outputs[-1]) == set(NAMES)


@pytest.mark.parametrize(("size_bytes", "changes"), [(900, 40), (9000, 10)])
def test_backlog_does_not_wait_for_a_crashed_child(size_bytes, changes):
    crashed = ancestors(LEAF)[-2]
    pool = Pool(lambda _, receiver: receiver == crashed)
    numbers = [pool.publish(ROOT, size_bytes) for _ in range(changes)]
    pool.clock.run_for(0.4)
    numbers.append(pool.publish(ROOT, size_bytes))
    pool.clock.run_for(0.05)
    assert {name for number in numbers for name in pool.missing(number)} == {crashed}
    pool.relays[ROOT].tree = full_tree().without_member(crashed)
    pool.clock.run_for(2)
    assert pool.relays[ROOT].deadline_at == inf


def test_packets_for_an_unreachable_child_take_a_detour_although_its_window_is_full():
    pool = Pool(lambda sender, receiver: (sender, receiver) == (ROOT, OUTSIDER))
    numbers = [pool.publish(ROOT, 900) for _ in range(32)]
    pool.clock.run_for(0.4)
    numbers.append(pool.publish(ROOT, 900))
    pool.clock.run_for(0.1)
    assert not any(map(pool.missing, numbers))


@pytest.mark.slow
def test_bypassing_a_backlog_ends_when_the_children_recover():
    paused = {name for name in NAMES if OUTSIDER not in (name, *ancestors(name))} - {ROOT}
    pool = Pool(lambda _, receiver: receiver in paused and pool.clock.now < 0.6)
    numbers = [pool.publish(ROOT, 900) for _ in range(100)]
    for _ in range(15):
        # The root keeps hearing a peer, so it does not take the fault for its own.
        pool.relays[ROOT].handle_ack(OUTSIDER, Ack(0, 0, 0), now=pool.clock.now)
        pool.clock.run_for(0.1)
    assert not any(map(pool.missing, numbers))
    assert pool.sent[ROOT] < 100 * len(NAMES) / 2


def test_backlog_survives_a_brief_loss_of_the_roots_network():
    pool = Pool(lambda *pair: ROOT in pair and pool.clock.now < 0.25)
    numbers = [pool.publish(ROOT, 900) for _ in range(40)]
    pool.clock.run_for(0.26)
    pool.publish(OUTSIDER)
    pool.clock.run_for(1)
    assert not any(map(pool.missing, numbers))


def test_stalled_child_gets_its_backlog_when_it_recovers():
    pool = Pool(lambda _, receiver: receiver == OUTSIDER and pool.clock.now < 0.6)
    numbers = [pool.publish(ROOT, 9000) for _ in range(10)]
    pool.clock.run_for(1)
    assert not any(map(pool.missing, numbers))


def test_child_that_lost_one_packet_among_others_is_not_bypassed():
    losses = [(ROOT, ancestors(LEAF)[-2])]
    pool = Pool(lambda *pair: pair in losses and losses.pop())
    numbers = [pool.publish(ROOT, 900) for _ in range(2)]
    pool.clock.run_for(1)
    assert not any(map(pool.missing, numbers))
    assert pool.sent[ROOT] == 2 * len(CHILDREN) + 1


def test_root_broadcasts_a_resent_page_only_once():
    pool = Pool()
    pages = [Page(False, Origin(NodeId("a"), 1), 0, 0, n, n + 1, False, ()) for n in range(2)]
    for resent in (pages[:1], pages):
        pool.relays[LEAF].submit(resent, now=pool.clock.now)
        pool.publish(LEAF)
        pool.clock.run_for(0.5)
    assert pool.copies[OUTSIDER] == 4


class PoolWithSlowAgents(Pool):
    """The agents in `slow` need `step_s` for each packet with pages, and queue them meanwhile."""

    def __init__(self, slow, step_s):
        super().__init__()
        self._step_s, self._free_at = step_s, dict.fromkeys(slow, 0.0)

    def _receive(self, sender, name, message):
        if name in self._free_at and isinstance(message, Relay):
            self._free_at[name] = max(self._free_at[name], self.clock.now) + self._step_s
            self.clock.post_at(self._free_at[name], super()._receive, sender, name, message)
        else:
            super()._receive(sender, name, message)


@pytest.mark.slow
@pytest.mark.parametrize("slow", ancestors(LEAF)[::2])
@pytest.mark.parametrize("writer", [LEAF, OUTSIDER])
def test_agent_that_cannot_keep_up_delays_no_other_by_a_second(slow, writer):
    pool, sent_at = PoolWithSlowAgents([slow], 0.02), {}
    for size in 150, 1, 1:
        sent_at |= {pool.publish(writer, 900): pool.clock.now for _ in range(size)}
        pool.clock.run_for(0.4)
    pool.clock.run_for(0.6)
    others = [pool.arrived_at[name] for name in NAMES if name != slow]
    slowest_s = max(one.get(n, inf) - at for one in others for n, at in sent_at.items())
    # Even without a slow agent, a change can wait for the root's next batch.
    assert slowest_s < 1 + 1 / ReplicaConfig().root_batch_rate_per_s


@pytest.mark.slow
def test_slow_child_of_a_slow_agent_is_bypassed_too():
    slow = ancestors(LEAF)[-3:-1]
    pool = PoolWithSlowAgents(slow, 0.02)
    numbers = [pool.publish(OUTSIDER, 900) for _ in range(150)]
    pool.clock.run_for(1)
    assert set().union(*map(pool.missing, numbers)) == set(slow)
