"""The ring monitor finds silent hosts in bounded time, and leaves slow members alone."""

from dataclasses import replace
from itertools import product
from zlib import crc32

import pytest
from msgspec import structs

from gossip import GossipConfig, MemberFailed, SuspicionConfirmed, SuspicionEnded, lan, local, wan
from gossip.swim.effects import OpenTcpPing
from gossip.swim.extensions.announcer import BATCH_DATAGRAMS
from gossip.swim.extensions.ring_monitor import HEALTH_SCORE_MAX, REST_INTERVALS, RETRIES
from gossip.swim.extensions.slow_members import SlowMembers
from gossip.swim.tcp_ping import NO_RESPONSE, REFUSED, TIMEOUT
from gossip.types import SeqNo
from gossip.wire.messages import Ack, IndirectPing, Nack, Ping, Suspect
from tests.gossip.machines import (
    ME,
    NON_MEMBER,
    address,
    alive,
    dead,
    messages,
    of_type,
    sent,
    suspect,
)
from tests.gossip.swim.bench import SwimBench, addressed
from tests.svcmesh.simulate.pools import Pool, events_of

BOUND_S = 1.5
seeds = pytest.mark.parametrize("seed", range(4))


def ring(size, seed=1, **settings):
    """Return a settled pool, and its members in the order of the hash ring."""
    pool = Pool(seed=seed, config=GossipConfig(swim=replace(lan(), ring_pings=True, **settings)))
    pool.start_known(pool.add_stopped(size))
    pool.run_for(2 + pool.rng.random())
    return pool, in_ring_order(pool.members)


def in_ring_order(members):
    return sorted(members, key=lambda member: crc32(member.name.encode()))


def suspects_of(member):
    return {event.name for _, event in events_of(member, SuspicionConfirmed)}


def announced(pool, counter="silent_hosts"):
    return sum(member.machine.counters[counter] for member in pool.running())


def isolate(pool, *members):
    others = [one.address for one in pool.members if one not in members]
    pool.network.partition([one.address for one in members], others)


def ping_times(member, target):
    return [
        at
        for at, packet in member.packets
        if packet.to == target.address and isinstance(packet.message, Ping)
    ]


def test_library_presets_do_not_enable_the_monitor():
    assert not any(preset().ring_pings for preset in (lan, wan, local))


@seeds
@pytest.mark.parametrize(("size", "count"), [(3, 1), (20, 1), (30, 8)])
def test_all_members_suspect_consecutive_silent_hosts_within_the_bound(seed, size, count):
    pool, members = ring(size, seed)
    for member in members[:count]:
        member.crash(host_too=True)
    pool.run_for(BOUND_S + 0.05 * (count - 1))
    for member in members[count:]:
        assert suspects_of(member) == {one.name for one in members[:count]}
    pool.run_for(2)
    assert announced(pool) <= count


def test_ring_follows_joins_and_departures():
    pool, members = ring(12)
    for member in members[:9]:
        member.leave()
    pool.run_for(5)
    for member in members[:9]:
        member.crash()
    added = [pool.add() for _ in range(12)]
    for member in added:
        member.join(members[-1])
        pool.run_for(1)
    for member in added[-4:]:
        pool.run_for(8)
        member.crash(host_too=True)
        pool.run_for(BOUND_S)
        assert all(member.name in suspects_of(other) for other in pool.running())


def test_idle_member_sends_two_more_datagrams_a_second():
    pool, _ = ring(10)
    before = pool.network.sent
    pool.run_for(20)
    assert (pool.network.sent - before) / 10 / 20 == pytest.approx(4, abs=0.05)


@seeds
def test_refutation_reaches_all_members_without_gossip(seed):
    pool, (returning, *others) = ring(20, seed, gossip_nodes=0)
    isolate(pool, returning)
    pool.run_for(BOUND_S)
    pool.network.heal()
    pool.run_for(0.45)
    assert all(events_of(member, SuspicionEnded) for member in others)
    assert announced(pool) == announced(pool, "silent_hosts_refuted") == 1


@pytest.mark.parametrize("fault", ["paused", "one broken path", "no UDP", "short blackouts"])
def test_reachable_host_is_not_announced(fault):
    pool, (monitor, target, *others) = ring(8)
    match fault:
        case "paused":
            target.pause()
        case "one broken path":
            pool.network.block(monitor.address, target.address)
        case "no UDP":
            for member in monitor, *others:
                pool.network.block(member.address, target.address, streams_too=False)
        case "short blackouts":
            for _ in range(50):
                isolate(pool, target)
                pool.run_for(0.46)
                pool.network.heal()
                pool.run_for(0.56)
    pool.run_for(3)
    assert announced(pool) == 0


@pytest.mark.parametrize("reason", ["no relays", "no nacks", "Consul servers", "unhealthy"])
def test_monitor_needs_a_witness_and_good_health(reason):
    settings = {"no relays": {"indirect_count": 0}, "no nacks": {"lifeguard": False}}
    pool, (monitor, target, *_) = ring(20, **settings.get(reason, {}))
    if reason == "Consul servers":
        monitor.machine.heed_refusals(is_heeded=False)
    elif reason == "unhealthy":
        pool.run_for(6)
        monitor.drive(lambda serf, now: serf.handle_stall(6, now=now))
    target.crash(host_too=True)
    pool.run_for(2)
    assert announced(pool) == 0


def test_member_that_tcp_has_never_reached_is_not_announced():
    pool = Pool(seed=1, config=GossipConfig(swim=replace(lan(), ring_pings=True, tcp_pings=False)))
    pool.add_joined(10)[0].crash(host_too=True)
    pool.run_for(2)
    assert announced(pool) == 0


def test_local_stall_abandons_a_running_probe():
    pool, (monitor, target, *_) = ring(20)
    monitor.records_packets = True
    target.crash(host_too=True)
    assert pool.run_until(lambda: len(ping_times(monitor, target)) > 5, limit_s=2, step_s=0.01)
    monitor.drive(lambda serf, now: serf.handle_stall(0.3, now=now))
    pool.run_for(0.6)
    assert announced(pool) == 0


def test_slow_target_gets_no_retries_and_fewer_pings():
    pool, (monitor, target, *_) = ring(40, indirect_count=0, suspicion_mult=20)
    monitor.records_packets = True
    target.pause()
    pool.run_for(5)
    assert len(ping_times(monitor, target)) <= 3


def test_starved_member_sends_fewer_pings_than_without_the_ring():
    pool, (starved, *others) = ring(10)
    starved.records_packets = True
    starved.set_service_s(0.12)
    pool.run_for(30)
    assert 0 < sum(len(ping_times(starved, other)) for other in others) < 30
    assert not any(map(suspects_of, others))


def test_slow_member_is_spared_for_longer_each_time_until_it_recovers():
    slow, now, pauses = SlowMembers(1.0), 0, []
    for prompt_s in 1, 1, 1, 1, 1, 1, 7:
        began = now = now + prompt_s
        slow.record("a", now=now)
        while slow.is_spared("a", now=now):
            now += 1
        pauses.append(now - began)
    assert pauses == [0, 4, 8, 16, 32, 32, 0]


def test_announcement_is_sent_in_batches():
    pool, (monitor, target, *others) = ring(2 * BATCH_DATAGRAMS + 10)
    monitor.records_packets = True
    target.crash(host_too=True)
    pool.run_for(BOUND_S)
    times = [
        at
        for at, one in monitor.packets
        if one.to != target.address and len(of_type(Suspect, sent([one])[0].messages)) == 2
    ]
    assert len(times) == len(others)
    assert max(map(times.count, times)) == BATCH_DATAGRAMS


def test_member_that_announced_a_restart_is_not_reported():
    pool, (target, *others) = ring(5)
    target.set_tags({"away": "10"})
    pool.run_for(1)
    target.crash(host_too=True)
    pool.run_for(9)
    assert not any(suspects_of(one) or events_of(one, MemberFailed) for one in others)


def test_partition_causes_no_suspicion_within_a_half():
    pool, _ = ring(40)
    halves = pool.members[:20], pool.members[20:]
    isolate(pool, *halves[0])
    pool.run_for(10)
    for half, other in halves, reversed(halves):
        assert all(suspects_of(member) == {one.name for one in other} for member in half)


@seeds
def test_random_probes_send_indirect_pings_to_a_paused_member_late_in_the_round(seed):
    pool, (paused, *others) = ring(3, seed)
    for member in others:
        member.records_packets = True

    def indirect_pings():
        return of_type(IndirectPing, (one.message for each in others for _, one in each.packets))

    paused.pause()
    pool.run_for(0.89)
    assert not indirect_pings()
    assert pool.run_until(indirect_pings, limit_s=4)


def test_hung_member_is_declared_failed_without_harm_to_the_health_of_the_others():
    pool, (hung, *others) = ring(8)
    hung.pause()
    assert not pool.run_until(
        lambda: any(member.machine.stats()["health_score"] for member in others), limit_s=10
    )
    assert all(events_of(member, MemberFailed) for member in others)


def test_probe_without_a_witness_expires_so_that_a_later_one_can_succeed():
    pool, (monitor, target, relay) = ring(3, awareness_max=1, suspicion_mult=20)
    target.crash(host_too=True)
    pool.network.block(relay.address, monitor.address, streams_too=False)
    pool.network.block(monitor.address, relay.address, streams_too=False)
    pool.run_for(3)
    monitor.records_packets = True
    pool.run_for(2)
    assert announced(pool) == 0
    assert len(ping_times(monitor, target)) > 8


def test_probe_that_outlasts_the_interval_is_not_started_twice():
    pool, (_, target, *_) = ring(5, probe_timeout_s=0.9, indirect_count=0)
    target.crash(host_too=True)
    assert pool.run_until(pool.all_see_all_alive, limit_s=60)


def test_suspicion_is_not_repeated_to_a_host_that_was_declared_dead():
    pool, (monitor, target, *_) = ring(5)
    target.crash(host_too=True)
    pool.run_for(20)
    monitor.records_packets = True
    pool.run_for(2)
    assert not [packet for _, packet in monitor.packets if packet.to == target.address]


def separate_neighbors(pool, members):
    """Put a firewall between each of `members` and its successor, so that they form two groups."""
    for one, other in product(members[::2], members[1::2]):
        pool.network.block(one.address, other.address)
        pool.network.block(other.address, one.address)


@seeds
def test_monitor_behind_a_firewall_keeps_the_relay_that_works_and_still_finds_a_dead_host(seed):
    pool, (hub, *others) = ring(13, seed)
    separate_neighbors(pool, others)
    pool.run_for(15)
    before = announced(pool)
    hub.events.clear()
    pool.run_for(15)
    assert (announced(pool), suspects_of(hub)) == (before, set())
    others[1].crash(host_too=True)
    pool.run_for(BOUND_S)
    assert suspects_of(hub) == {others[1].name}


def test_monitor_that_has_found_no_working_relay_reports_its_successor_only_once():
    pool, (hub, *others) = ring(41)
    separate_neighbors(pool, others)
    pool.run_for(6)
    assert max(member.machine.counters["silent_hosts"] for member in (hub, *others)) == 1


def test_host_that_responded_after_a_report_is_reported_again():
    pool, (_, target, *_) = ring(8)
    for _ in range(2):
        isolate(pool, target)
        pool.run_for(BOUND_S)
        pool.network.heal()
        pool.run_for(3)
    assert announced(pool) == 2


class Monitor:
    """One member's ring monitor, without random probes. It has just pinged its silent successor."""

    def __init__(self, members=5, **settings):
        self.bench = bench = SwimBench(members, probes=False, ring_pings=True, **settings)
        self.target, self.second, *_ = bench.table.successors()
        self.number, self.to = int(self.target.name[1:]), self.target.address
        bench.silent = {self.to}
        self.tick()

    def tick(self):
        """Run until the next ping, and return its destination."""
        to, self.ping = self.bench.next_ping()
        return to

    def next_dial(self):
        for _ in range(9):
            if dials := of_type(OpenTcpPing, self.bench.step()):
                return dials[0]
        raise AssertionError("no connection was opened")

    def start_retries(self):
        effects = self.bench.finish(self.next_dial(), NO_RESPONSE)
        (self.dial,) = of_type(OpenTcpPing, effects)
        self.relays = [to for to, _ in addressed(IndirectPing, effects)]
        return effects

    def nack(self, source=None):
        return self.bench.receive(Nack(self.dial.ping.seq_no), source or self.relays[0])

    def reach_last_ping(self):
        self.start_retries()
        self.nack()
        self.bench.finish(self.dial, NO_RESPONSE)

    def is_reported(self):
        """Run until just before the next interval, and return whether the target is suspected."""
        self.bench.run_for(0.5)
        return self.bench.swim.is_suspect(self.target.name)

    def refute(self):
        self.bench.receive(alive(self.number, self.target.incarnation + 1))
        self.bench.run_for(0.25)
        self.bench.drop_rumors()


class TestOneProbe:
    def test_missing_ack_leads_to_a_dial_the_next_successor_and_a_bounded_number_of_retries(self):
        monitor = Monitor()
        bench = monitor.bench
        assert bench.run_for(0.049) == []
        dial, packet = bench.run_for(0.002)
        assert (dial.to, packet.to) == (monitor.to, monitor.second.address)
        first = bench.finish(dial, NO_RESPONSE)
        (second,) = of_type(OpenTcpPing, first)
        assert (len(addressed(Ping, first)), len(addressed(IndirectPing, first))) == (1, 3)
        assert second.deadline_at == pytest.approx(bench.now + 0.35)
        (warning,), about = sent(bench.finish(second, NO_RESPONSE)), monitor.target.name
        assert warning.to == monitor.to
        assert warning.messages == (suspect(about, 1, ME), suspect(about, 1, about))
        later = [type(message) for message in messages(bench.run_for(0.9))]
        assert later == [Ping, IndirectPing] * (RETRIES - 1)

    @pytest.mark.parametrize("is_nack_first", [False, True])
    def test_host_is_reported_after_a_nack_two_silent_dials_and_one_last_ping(self, is_nack_first):
        monitor = Monitor()
        bench = monitor.bench
        monitor.start_retries()
        steps = [monitor.nack, lambda: bench.finish(monitor.dial, NO_RESPONSE)]
        first, last = steps if is_nack_first else steps[::-1]
        assert addressed(Ping, first()) == monitor.nack(NON_MEMBER) == []
        assert [to for to, _ in addressed(Ping, last())] == [monitor.to]
        assert monitor.nack(monitor.relays[1]) == []
        assert not addressed(Suspect, bench.run_for(0.009))
        effects = bench.run_for(0.002)
        assert SuspicionConfirmed(monitor.target.name) in effects
        (witness,) = bench.table.at(monitor.relays[0])
        both = tuple(suspect(monitor.target.name, 1, by) for by in (ME, witness.name))
        assert len([one for one in sent(effects) if one.messages == both]) == 4

    @pytest.mark.parametrize("flaw", ["other nack", "other sender", "other stream"])
    def test_unrelated_nack_or_dial_result_is_not_evidence_of_a_failure(self, flaw):
        monitor = Monitor()
        monitor.start_retries()
        dial, bench = monitor.dial, monitor.bench
        seq_no = SeqNo(999) if flaw == "other nack" else dial.ping.seq_no
        bench.receive(Nack(seq_no), NON_MEMBER if flaw == "other sender" else monitor.relays[0])
        dial = structs.replace(dial, stream_id=999) if flaw == "other stream" else dial
        bench.finish(dial, NO_RESPONSE)
        assert not monitor.is_reported()

    @pytest.mark.parametrize(
        "event", ["first ack", "retry ack", "other ack", "refuted", "dead", "stall"]
    )
    def test_ack_state_change_or_local_stall_cancels_the_report_even_after_the_last_ping(
        self, event
    ):
        monitor = Monitor()
        bench, about = monitor.bench, monitor.target.name
        monitor.reach_last_ping()
        news = {
            "first ack": Ack(monitor.ping.seq_no),
            "retry ack": Ack(monitor.dial.ping.seq_no),
            "other ack": Ack(SeqNo(999)),
            "refuted": alive(monitor.number, 2),
            "dead": dead(about, 1, "x"),
        }
        bench.call(bench.swim.handle_stall, 1) if event == "stall" else bench.receive(news[event])
        bench.drop_rumors()
        assert bool(bench.run_for(0.5)) is (event == "other ack")

    @pytest.mark.parametrize("failure", [None, REFUSED, TIMEOUT])
    def test_any_response_to_a_dial_ends_the_retries(self, failure):
        monitor = Monitor()
        monitor.start_retries()
        assert monitor.bench.finish(monitor.dial, failure) + monitor.bench.run_for(0.5) == []

    def test_host_that_has_refuted_during_the_probe_is_not_warned(self):
        monitor = Monitor()
        monitor.start_retries()
        monitor.bench.receive(alive(monitor.number, 2))
        assert monitor.bench.finish(monitor.dial, NO_RESPONSE) == []

    def test_relay_that_delivers_an_ack_is_remembered(self):
        monitor = Monitor()
        monitor.start_retries()
        monitor.bench.receive(Ack(monitor.dial.ping.seq_no), monitor.second.address)
        assert monitor.bench.context.useful_relay == monitor.second.name

    @pytest.mark.parametrize("has_retries", [False, True])
    def test_probe_without_a_result_expires_before_the_next_interval(self, has_retries):
        monitor = Monitor()
        monitor.start_retries() if has_retries else monitor.next_dial()
        monitor.bench.run_for(0.9)
        assert monitor.tick() == monitor.to


@pytest.mark.parametrize("response", [None, "ack", "TCP ack", "death and return"])
def test_host_is_reported_again_only_after_a_response_or_a_return(response):
    monitor = Monitor()
    bench = monitor.bench
    monitor.reach_last_ping()
    assert monitor.is_reported()
    monitor.refute()
    if response == "death and return":
        bench.put(monitor.number, "dead")
        monitor.tick()
        monitor.refute()
    elif response:
        monitor.tick()
        is_udp = response == "ack"
        bench.receive(Ack(monitor.ping.seq_no)) if is_udp else bench.finish(monitor.next_dial())
    assert monitor.tick() == monitor.to
    monitor.reach_last_ping()
    assert monitor.is_reported() is bool(response)


@pytest.mark.parametrize(
    ("condition", "is_skipped"),
    [
        ("suspect", False),
        ("confirmed", True),
        ("unreached", True),
        (TIMEOUT, True),
        (REFUSED, False),
    ],
)
def test_successor_is_skipped_if_confirmed_slow_or_never_reached_by_tcp(condition, is_skipped):
    monitor = Monitor()
    bench = monitor.bench
    if condition in (TIMEOUT, REFUSED):
        bench.finish(monitor.next_dial(), condition)
        monitor.tick()
        bench.finish(monitor.next_dial(), condition)
    else:
        bench.receive(Ack(monitor.ping.seq_no))
        monitor.target.tcp_reached = condition != "unreached"
    for accuser in {"suspect": "x", "confirmed": "xy"}.get(condition, ""):
        bench.receive(suspect(monitor.target.name, 1, accuser))
    bench.effects.clear()
    assert monitor.tick() == (monitor.second.address if is_skipped else monitor.to)
    dialed = [dial.to for dial in of_type(OpenTcpPing, bench.effects)]
    assert dialed == [monitor.to] * (condition == "unreached")


def test_successor_with_a_running_probe_is_not_probed_again():
    monitor = Monitor(probe_timeout_s=0.9)
    monitor.start_retries()
    monitor.bench.run_for(0.8)
    assert monitor.tick() == monitor.second.address


@pytest.mark.parametrize(
    ("members", "score", "count"),
    [(3, HEALTH_SCORE_MAX, 3), (3, HEALTH_SCORE_MAX + 1, 0), (0, 0, 0)],
)
def test_monitor_pings_once_per_interval_while_it_is_healthy_and_has_peers(members, score, count):
    bench = SwimBench(members, probes=False, ring_pings=True)
    bench.context.awareness.apply(score)
    assert len(bench.delays(Ping, 3)) == count


def test_ring_ticks_missed_during_a_stall_are_skipped():
    bench = SwimBench(3, probes=False, ring_pings=True, own_stalls=False)
    bench.next_ping()
    bench.now += 3.5
    assert bench.delays(Ping, 1) == [0, 0.5]


@pytest.mark.parametrize(
    ("round_trips_s", "wait_s", "last_wait_s"),
    [
        ([0.001], 0.05, 0.01),
        ([0.01], 0.05, 0.02),
        ([0.04], 0.08, 0.05),
        ([0.04, 0.001], 0.072, 0.05),
        ([0.3], 0.5, 0.05),
    ],
)
def test_waits_follow_the_recent_round_trip_times_within_bounds(round_trips_s, wait_s, last_wait_s):
    monitor = Monitor()
    bench = monitor.bench
    for entry in bench.table.successors()[1:]:
        entry.tcp_reached = False
    for round_trip_s in round_trips_s:
        bench.run_for(round_trip_s)
        bench.receive(Ack(monitor.ping.seq_no))
        monitor.tick()
    began_at = bench.now
    monitor.reach_last_ping()
    assert bench.now - began_at == pytest.approx(wait_s)
    assert bench.delays(SuspicionConfirmed, 0.1) == [last_wait_s]


@pytest.mark.parametrize(("late_s", "pause_s"), [(0.04, 1), (0.7, 1 + REST_INTERVALS)])
def test_member_that_reads_acks_late_pauses_all_probes_once(late_s, pause_s):
    bench = SwimBench(5, ring_pings=True)
    bench.silent = set(map(address, range(1, 6)))
    bench.next_ping()
    began_at = bench.now
    bench.run_for(0.051)
    bench.now += late_s
    for to, request in addressed(Ping, bench.effects):
        bench.receive(Ack(request.seq_no), to)
    bench.effects.clear()
    bench.next_ping()
    assert bench.now - began_at == pytest.approx(pause_s)
    assert len(addressed(Ping, bench.effects)) == 2


def test_pause_lets_a_running_random_probe_finish_but_starts_no_new_probe():
    bench = SwimBench(5, ring_pings=True, awareness_max=1, fair_hearing=False)
    bench.silent = set(map(address, range(1, 6)))
    bench.next_ping()
    (_, random_ping), (to, ring_ping) = addressed(Ping, bench.effects)
    bench.now += 0.2
    bench.receive(Ack(ring_ping.seq_no), to)
    assert bench.delays(Ping, REST_INTERVALS) == []
    assert bench.swim.is_suspect(random_ping.node)
