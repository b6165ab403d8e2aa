"""The messages and timing of probe rounds (gossip protocol, 8.2)."""

from dataclasses import replace

import pytest
from msgspec import structs

from gossip.config import SwimConfig, lan
from gossip.serf.events import Effect, MemberFailed
from gossip.serf.vivaldi import ORIGIN
from gossip.swim.effects import OpenTcpPing, StallNoticed
from gossip.swim.tcp_ping import NO_RESPONSE, REFUSED, TIMEOUT
from gossip.types import Address, SeqNo
from gossip.wire.messages import (
    Ack,
    IndirectPing,
    Nack,
    Ping,
    Suspect,
)
from gossip.wire.serf_values import encode_coordinate
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NON_MEMBER,
    VSN,
    Bench,
    Sent,
    address,
    alive,
    dead,
    drop_reasons,
    messages,
    name,
    of_type,
    ping,
    sent,
    suspect,
)
from tests.gossip.swim.bench import SwimBench, addressed, speaking

NO_TCP = replace(lan(), tcp_pings=False)


def silent_bench(members: int, swim: SwimConfig = NO_TCP) -> tuple[Bench, Ping]:
    """Return a bench whose peers have stopped responding, and the ping it has just sent."""
    bench = Bench(members=members, swim=swim)
    bench.run_for(20)  # drain the initial rumors
    bench.peers_answer = False
    (direct,) = of_type(Ping, bench.run_until_probe().messages)
    return bench, direct


def health(bench: Bench) -> int:
    return bench.machine.stats()["health_score"]


def relays_asked(effects: list[Effect]) -> list[Sent]:
    return [p for p in sent(effects) if isinstance(p.messages[0], IndirectPing)]


class TestDirectPing:
    def test_ping_names_its_target_and_reply_address(self) -> None:
        bench = Bench(members=1)
        packet = bench.run_until_probe()
        assert packet.to == address(1)
        assert packet.messages[0] == Ping(SeqNo(1), name(1), MY_ADDRESS.packed, MY_ADDRESS.port, ME)
        assert not packet.crc

    def test_sequence_numbers_count_up_from_one(self) -> None:
        bench = Bench(members=1)
        numbers = [p.seq_no for p in of_type(Ping, messages(bench.run_for(20)))]
        assert numbers == list(range(1, len(numbers) + 1))

    def test_nearly_every_interval_has_a_probe_in_a_pool_of_three(self) -> None:
        # A tick probes no member if it hits the end of the ring and the local member twice (8.2).
        bench = Bench(members=2)
        assert 26 <= len(of_type(Ping, messages(bench.run_for(30)))) <= 30

    def test_an_ack_before_the_timeout_ends_the_round_quietly(self) -> None:
        bench, direct = silent_bench(3)
        bench.run_for(0.4)
        bench.receive(Ack(direct.seq_no))
        assert relays_asked(bench.run_for(0.2)) == []

    def test_ping_to_a_suspect_carries_only_the_suspect_message(self) -> None:
        bench = Bench(members=1, swim=NO_TCP)
        bench.receive(alive(2))
        bench.receive(suspect(name(1), 1, "m2"))
        packets = [bench.run_until_probe() for _ in range(8)]
        to_suspect = [p for p in packets if p.to == address(1)]
        assert to_suspect
        for packet in to_suspect:
            ping_message, accusation = packet.messages
            assert isinstance(ping_message, Ping)
            assert accusation == suspect(name(1), 1, ME)
            assert packet.crc


class TestIndirectPings:
    def test_timeout_sends_three_indirect_pings_with_the_same_seq_no(self) -> None:
        bench, direct = silent_bench(6)
        assert relays_asked(bench.run_for(0.49)) == []
        requests = relays_asked(bench.run_for(0.02))
        assert len({p.to for p in requests}) == 3
        for packet in requests:
            (request,) = of_type(IndirectPing, packet.messages)
            assert (request.seq_no, request.node) == (direct.seq_no, direct.node)
            assert request.nack
            assert packet.to not in (MY_ADDRESS, address(int(direct.node[1:])))

    def test_nack_is_not_requested_from_a_relay_without_nack_support(self) -> None:
        bench = Bench(swim=NO_TCP)
        for number in (1, 2):
            bench.receive(alive(number, vsn=bytes((1, 3)) + VSN[2:]))
        bench.peers_answer = False
        bench.run_until_probe()
        (request,) = of_type(IndirectPing, messages(bench.run_for(0.6)))
        assert not request.nack

    def test_relayed_ack_prevents_suspicion(self) -> None:
        bench, direct = silent_bench(4)
        bench.run_for(0.7)
        bench.receive(Ack(direct.seq_no))
        assert suspect(direct.node, 1, ME) not in messages(bench.run_for(1.0))
        assert health(bench) == 0

    def test_without_any_ack_the_member_is_suspected_after_the_interval(self) -> None:
        bench, direct = silent_bench(4)
        accusation = suspect(direct.node, 1, ME)
        assert accusation not in messages(bench.run_for(0.99))
        bench.peers_answer = True
        assert accusation in messages(bench.run_for(0.3))


class TestNacks:
    def fail(self, nacks: int, *, members: int = 4) -> int:
        bench, direct = silent_bench(members)
        bench.run_for(0.9)
        for _ in range(nacks):
            bench.receive(Nack(direct.seq_no))
        bench.run_for(0.1)
        return health(bench)

    @pytest.mark.parametrize(("nacks", "score"), [(0, 3), (1, 2), (2, 1), (3, 0)])
    def test_a_failed_probe_costs_one_point_for_each_missing_nack(
        self, nacks: int, score: int
    ) -> None:
        assert self.fail(nacks) == score

    def test_late_nacks_restore_the_health_score(self) -> None:
        bench, direct = silent_bench(4)
        bench.run_for(1.05)
        assert health(bench) == 3
        for _ in range(5):
            bench.receive(Nack(direct.seq_no))
        assert health(bench) == 0

    def test_without_relays_a_failed_probe_costs_one_point(self) -> None:
        assert self.fail(0, members=1) == 1

    def test_unhealthy_prober_waits_longer_before_suspecting(self) -> None:
        bench, _ = silent_bench(4)
        bench.run_for(0.9)
        (second,) = of_type(Ping, messages(bench.run_for(0.1)))  # the first one has failed
        assert health(bench) == 3
        assert suspect(second.node, 1, ME) not in messages(bench.run_for(3.7))
        assert suspect(second.node, 1, ME) in messages(bench.run_for(0.7))


class TestTcpFallback:
    def test_tcp_ping_accompanies_indirect_pings_with_the_same_seq_no(self) -> None:
        bench, direct = silent_bench(3, swim=lan())
        began = bench.now
        (fallback,) = of_type(OpenTcpPing, bench.run_for(0.6))
        assert fallback.ping == direct
        assert fallback.to == address(int(direct.node[1:]))
        assert fallback.deadline_at == pytest.approx(began + 1.0)

    def test_tcp_ack_prevents_suspicion_and_reports_broken_udp(self) -> None:
        bench, direct = silent_bench(3, swim=lan())
        (fallback,) = of_type(OpenTcpPing, bench.run_for(0.6))
        bench.machine.handle_tcp_ack(fallback.stream_id, Ack(direct.seq_no), now=bench.now)
        bench.peers_answer = True
        later = bench.run_for(1.0)
        assert "probe-answered-by-tcp-only" in drop_reasons(later)
        assert suspect(direct.node, 1, ME) not in messages(later)
        assert health(bench) == 0

    def test_tcp_ack_with_wrong_stream_or_seq_no_is_ignored(self) -> None:
        bench, direct = silent_bench(1, swim=lan())
        (fallback,) = of_type(OpenTcpPing, bench.run_for(0.6))
        other = SeqNo(direct.seq_no + 1)
        bench.machine.handle_tcp_ack(fallback.stream_id + 1, Ack(direct.seq_no), now=bench.now)
        bench.machine.handle_tcp_ack(fallback.stream_id, Ack(other), now=bench.now)
        bench.run_for(0.5)
        assert health(bench) == 1

    def test_refused_stream_has_no_effect_until_the_round_ends(self) -> None:
        bench, _ = silent_bench(1, swim=lan())
        (fallback,) = of_type(OpenTcpPing, bench.run_for(0.6))
        effects = bench.machine.handle_stream_failed(fallback.stream_id, "refused", now=bench.now)
        assert effects == []

    def test_member_without_tcp_ping_support_gets_none(self) -> None:
        bench = Bench(swim=lan())
        bench.receive(alive(1, vsn=bytes((1, 2)) + VSN[2:]))
        bench.peers_answer = False
        bench.run_until_probe()
        assert of_type(OpenTcpPing, bench.run_for(0.6)) == []

    def test_tcp_ping_is_acked_only_for_the_local_or_an_empty_name(self) -> None:
        bench = Bench()
        for to, answer in (("me", Ack(SeqNo(7))), ("", Ack(SeqNo(7))), ("you", None)):
            assert bench.machine.handle_tcp_ping(ping(7, to), now=bench.now) == answer


class TestLateWakeUps:
    def test_stalled_prober_gives_relays_their_full_time(self) -> None:
        bench, direct = silent_bench(4)
        bench.now += 5.0  # simulate a stall
        bench.record(bench.machine.handle_timer(now=bench.now))
        assert suspect(direct.node, 1, ME) not in messages(bench.run_for(0.45))

    def test_ticks_missed_during_a_stall_are_skipped(self) -> None:
        bench = Bench(members=3)
        bench.run_for(3)
        bench.now += 60.0
        assert len(of_type(Ping, messages(bench.run_for(2.5)))) <= 4


def test_rounding_never_leaves_a_tick_due_forever() -> None:
    # With floats, (a + b) - a can be less than b.
    odd = replace(NO_TCP, probe_interval_s=0.1, probe_timeout_s=0.03, push_pull_interval_s=0.0)
    bench = Bench(members=2, swim=odd)
    start, steps = bench.now, 0
    while bench.now < start + 1000 and steps < 40_000:
        bench.step()
        steps += 1
    assert bench.now >= start + 1000


class TestResponding:
    def test_a_ping_is_answered_to_its_source_fields(self) -> None:
        bench = Bench(members=1)
        (answer,) = sent(bench.receive(ping(9)))
        assert answer.to == address(1)
        assert answer.messages[0] == Ack(SeqNo(9), encode_coordinate(ORIGIN))

    def test_rumors_are_piggybacked_on_acks(self) -> None:
        bench = Bench(members=2)
        (answer,) = sent(bench.receive(ping(9)))
        assert alive(2) in answer.messages

    def test_ack_goes_to_the_packet_source_without_source_fields(self) -> None:
        bench = Bench()
        (answer,) = sent(bench.receive(Ping(SeqNo(9), ME)))
        assert answer.to == NON_MEMBER

    def test_a_ping_for_another_name_is_dropped_and_an_unnamed_one_answered(self) -> None:
        bench = Bench(members=1)
        assert drop_reasons(bench.receive(ping(9, "you"))) == ["ping-for-another-name"]
        assert sent(bench.receive(ping(9, "")))

    def test_acks_are_rate_limited_only_for_non_members(self) -> None:
        bench = Bench(members=1)
        stranger = [bench.receive(Ping(SeqNo(1), ME)) for _ in range(1000)]
        assert 200 < sum(bool(sent(effects)) for effects in stranger) < 500
        assert all(sent(bench.receive(ping(n))) for n in range(1000))

    def test_indirect_ping_is_relayed_with_a_new_seq_no_and_its_ack_forwarded(self) -> None:
        bench = Bench(members=2)
        (relayed,) = sent(bench.receive(request_about(2)))
        assert relayed.to == address(2)
        (inner,) = of_type(Ping, relayed.messages)
        assert (inner.node, inner.source_node) == (name(2), ME)
        (back,) = sent(bench.receive(Ack(inner.seq_no, b"a coordinate")))
        assert back.to == address(1)
        assert back.messages[0] == Ack(SeqNo(77), None)
        assert sent(bench.receive(Ack(inner.seq_no))) == []

    def test_without_an_ack_a_nack_is_sent_before_the_requester_gives_up(self) -> None:
        bench = Bench(members=2)
        bench.peers_answer = False
        bench.receive(request_about(2))
        assert Nack(SeqNo(77)) not in messages(bench.run_for(0.399))
        assert Nack(SeqNo(77)) in messages(bench.run_for(0.002))

    def test_ack_after_the_nack_is_forwarded_within_the_probe_timeout(self) -> None:
        bench = Bench(members=2)
        bench.peers_answer = False
        (inner,) = of_type(Ping, messages(bench.receive(request_about(2))))
        bench.run_for(0.45)
        assert Ack(SeqNo(77)) in messages(bench.receive(Ack(inner.seq_no)))
        (inner,) = of_type(Ping, messages(bench.receive(request_about(2))))
        bench.run_for(0.51)
        assert bench.receive(Ack(inner.seq_no)) == []

    def test_nack_is_not_sent_unless_requested(self) -> None:
        bench = Bench(members=2)
        bench.peers_answer = False
        bench.receive(structs.replace(request_about(2), nack=False))
        assert of_type(Nack, messages(bench.run_for(0.6))) == []

    def test_concurrent_relayed_pings_are_bounded(self) -> None:
        bench = Bench(members=2)
        reasons = [r for _ in range(1100) for r in drop_reasons(bench.receive(request_about(2)))]
        assert reasons == ["indirect-pings-max"] * (1100 - 1024)

    def test_late_and_unknown_acks_and_nacks_are_ignored(self) -> None:
        bench = Bench(members=1)
        assert bench.receive(Ack(SeqNo(4711))) == []
        assert bench.receive(Nack(SeqNo(4711))) == []


def request_about(target: int) -> IndirectPing:
    to: Address = address(target)
    requester = address(1)
    return IndirectPing(
        SeqNo(77), to.packed, to.port, name(target), True, requester.packed, requester.port, name(1)
    )


def test_a_member_that_never_answers_fails_and_its_death_is_gossiped() -> None:
    bench, _ = silent_bench(1, swim=NO_TCP)
    assert of_type(MemberFailed, bench.run_for(6.0))


class TestUnansweredProbes:
    def test_rounds_without_any_response_are_counted_until_an_ack(self) -> None:
        bench, _ = silent_bench(4)
        bench.run_for(5.5)
        assert bench.machine.unanswered_probe_count == 2
        bench.peers_answer = True
        bench.run_for(10)
        assert bench.machine.unanswered_probe_count == 0

    @pytest.mark.parametrize("after_s", [0.9, 1.05], ids=["in time", "late"])
    def test_nack_from_a_relay_is_a_response(self, after_s: float) -> None:
        bench, direct = silent_bench(4)
        bench.run_for(after_s)
        bench.receive(Nack(direct.seq_no))
        bench.run_for(0.2)
        assert bench.machine.unanswered_probe_count == 0


def unanswered_probe(members=4, *, score=0, **settings):
    """Return a bench that has just pinged a silent member, and the ping. The ring is paused."""
    bench = SwimBench(members, **settings)
    if settings.get("ring_pings"):
        bench.swim.heed_refusals(is_heeded=False)
    bench.silent = set(map(address, range(1, members + 1)))
    to, direct = bench.next_ping()
    bench.silent = {to}
    bench.context.awareness.apply(score)
    return bench, direct


class TestResponses:
    @pytest.mark.parametrize(
        ("delay_s", "payload", "is_sample"),
        [(0.25, b"x", True), (0.25, None, False), (0.75, b"x", False)],
    )
    def test_ack_improves_health_and_only_a_direct_one_is_a_round_trip_sample(
        self, delay_s, payload, is_sample
    ):
        bench, direct = unanswered_probe(score=2)
        bench.run_for(delay_s)
        bench.receive(Ack(direct.seq_no, payload))
        assert bench.round_trips == [(direct.node, b"x", pytest.approx(delay_s))] * is_sample
        assert bench.swim.health_score == 1

    @pytest.mark.parametrize(("delay_s", "is_remembered"), [(0.25, False), (0.75, True)])
    def test_sender_of_an_ack_is_remembered_as_a_relay_only_in_the_indirect_phase(
        self, delay_s, is_remembered
    ):
        bench, direct = unanswered_probe(ring_pings=True)
        relay = 2 if direct.node == name(1) else 1
        bench.run_for(delay_s)
        bench.receive(Ack(direct.seq_no), address(relay))
        assert (bench.context.useful_relay == name(relay)) is is_remembered

    @pytest.mark.parametrize("kind", [Ack, Nack])
    @pytest.mark.parametrize("delay_s", [0.75, 1.25])
    def test_response_to_another_ping_does_not_count(self, kind, delay_s):
        bench, direct = unanswered_probe()
        bench.run_for(delay_s)
        bench.receive(kind(SeqNo(999)))
        bench.run_for(1.25 - delay_s)
        assert bench.swim.is_suspect(direct.node)
        assert bench.swim.health_score == 2  # Three nacks are missing, and the next probe passed.

    def test_surplus_late_nacks_do_not_improve_health(self):
        bench, direct = unanswered_probe(2, score=3)
        bench.silent = {address(1), address(2)}
        bench.run_for(1.25)
        for _ in range(3):
            bench.receive(Nack(direct.seq_no))
        assert bench.swim.health_score == 3

    @pytest.mark.parametrize("response", ["nack", "TCP ack"])
    def test_nack_or_tcp_ack_ends_a_series_of_unanswered_probes(self, response):
        bench, _ = unanswered_probe(awareness_max=1)
        bench.silent = set(map(address, range(1, 5)))
        bench.next_ping()
        (dial,) = of_type(OpenTcpPing, bench.run_for(0.75))
        assert bench.swim.unanswered_probe_count == 1
        bench.receive(Nack(dial.ping.seq_no)) if response == "nack" else bench.finish(dial)
        bench.run_for(0.5)
        assert bench.swim.unanswered_probe_count == 0

    def test_ack_after_a_missed_tick_starts_the_next_probe_without_a_stall(self):
        bench = SwimBench(4, tcp_pings=False)
        bench.context.awareness.apply(3)
        bench.silent = set(map(address, range(1, 5)))
        _, direct = bench.next_ping()
        bench.run_for(3.5)
        bench.receive(Ack(direct.seq_no))
        effects = bench.run_for(0)
        assert (len(addressed(Ping, effects)), of_type(StallNoticed, effects)) == (1, [])

    @pytest.mark.parametrize(("members", "score"), [(0, 0), (1, 3)])
    def test_health_recovers_without_probes_only_in_a_pool_of_one(self, members, score):
        bench = SwimBench(members)
        bench.receive(dead(name(1), 1, "x"))
        bench.context.awareness.apply(3)
        bench.run_for(4)
        assert bench.swim.health_score == score


class TestFallbackPing:
    @pytest.mark.parametrize(
        ("tcp_pings", "pmax", "count"), [(True, 3, 1), (True, 2, 0), (False, 3, 0)]
    )
    def test_tcp_ping_is_sent_only_if_enabled_and_supported(self, tcp_pings, pmax, count):
        bench, _ = unanswered_probe(1, tcp_pings=tcp_pings)
        bench.entry(1).vsn = speaking(pmax)
        assert len(of_type(OpenTcpPing, bench.run_for(0.75))) == count

    @pytest.mark.parametrize("flaw", [None, "timeout", "other stream", "unreached", "not heeded"])
    def test_refused_tcp_ping_is_crash_evidence_only_if_the_host_was_reached_before(self, flaw):
        bench, _ = unanswered_probe(1)
        (dial,) = of_type(OpenTcpPing, bench.run_for(0.75))
        bench.entry(1).tcp_reached = flaw != "unreached"
        bench.swim.heed_refusals(is_heeded=flaw != "not heeded")
        dial = structs.replace(dial, stream_id=999) if flaw == "other stream" else dial
        bench.finish(dial, TIMEOUT if flaw == "timeout" else REFUSED)
        (_, accusation), *_ = addressed(Suspect, bench.run_for(0.5))
        assert accusation.refused is (flaw is None)

    def test_timeout_without_the_ring_does_not_excuse_missing_nacks(self):
        bench, _ = unanswered_probe(1)
        (dial,) = of_type(OpenTcpPing, bench.run_for(0.75))
        bench.finish(dial, TIMEOUT)
        bench.run_for(0.3)
        assert (bench.swim.health_score, bench.swim.unanswered_probe_count) == (1, 1)

    def test_probe_also_tries_tcp_until_it_has_reached_the_member(self):
        bench = SwimBench(1)
        bench.entry(1).tcp_reached = False
        assert len(of_type(OpenTcpPing, bench.run_for(10))) == 1


class TestSlowTargets:
    """With `ring_pings`, a short TCP ping precedes the indirect pings."""

    def dialed(self):
        bench, direct = unanswered_probe(ring_pings=True)
        (dial,) = bench.run_for(0.51)
        return bench, direct, dial

    @pytest.mark.parametrize("failure", [None, REFUSED, NO_RESPONSE])
    def test_indirect_pings_are_sent_once_as_soon_as_the_tcp_ping_rules_out_a_slow_host(
        self, failure
    ):
        bench, _, dial = self.dialed()
        assert len(addressed(IndirectPing, bench.finish(dial, failure))) == 3
        assert bench.run_for(0.48) == []

    def test_slow_target_is_probed_indirectly_late_and_suspected_on_time_without_a_penalty(self):
        bench, direct, dial = self.dialed()
        bench.silent = set(map(address, range(1, 5)))
        assert bench.finish(dial, TIMEOUT) == []
        assert bench.delays(IndirectPing, 0.48) == [0.39] * 3
        bench.run_for(0.02)
        assert bench.swim.is_suspect(direct.node)
        assert (bench.swim.health_score, bench.swim.unanswered_probe_count) == (0, 0)

    def test_indirect_pings_are_not_sent_after_an_ack(self):
        bench, direct, _ = self.dialed()
        bench.receive(Ack(direct.seq_no))
        assert bench.run_for(0.48) == []

    def test_suspicion_waits_for_indirect_pings_after_a_late_timer(self):
        bench, direct, _ = self.dialed()
        bench.now += 0.48
        assert len(addressed(IndirectPing, bench.run_for(0.09))) == 3
        assert not bench.swim.is_suspect(direct.node)
        bench.run_for(0.02)
        assert bench.swim.is_suspect(direct.node)

    def test_indirect_pings_are_not_delayed_for_a_member_never_reached_by_tcp(self):
        bench, direct = unanswered_probe(ring_pings=True)
        bench.table.get(direct.node).tcp_reached = False
        assert bench.delays(IndirectPing, 0.75) == [0.5] * 3


@pytest.mark.parametrize(
    ("fair_hearing", "news", "delays_s"),
    [
        (True, [], [0.5, 1.5]),
        (False, [], []),
        (True, ["confirmed"], []),
        (True, ["refuted"], []),
        (True, ["refuted", "suspected again"], []),
        (True, ["dead"], []),
        (True, ["dead", "reaped"], []),
    ],
)
def test_own_suspicion_is_repeated_to_its_target_only_while_it_is_unconfirmed(
    fair_hearing, news, delays_s
):
    bench, direct = unanswered_probe(fair_hearing=fair_hearing)
    number = int(direct.node[1:])
    bench.run_for(1.5)
    bench.silent.clear()
    bench.run_for(3)
    claims = {
        "confirmed": suspect(direct.node, 1, "x"),
        "refuted": alive(number, 2),
        "suspected again": suspect(direct.node, 2, "x"),
        "dead": dead(direct.node, 1, "x"),
    }
    for each in news:
        bench.put(number, each) if each == "reaped" else bench.receive(claims[each])
    bench.drop_rumors()
    reminder = [(address(number), suspect(direct.node, 1, ME))]
    assert [at for at, one in bench.timeline(2) if addressed(object, [one]) == reminder] == delays_s


@pytest.mark.parametrize("nack", [False, True])
@pytest.mark.parametrize("ending", ["ack", "late ack", "timeout"])
def test_relayed_ping_frees_its_slot_on_every_outcome(monkeypatch, nack, ending):
    monkeypatch.setattr("gossip.swim.relayed_pings.RELAYED_PINGS_MAX", 1)
    bench, request = SwimBench(2, probes=False), structs.replace(request_about(2), nack=nack)
    for _ in range(2):
        [(_, relayed)] = addressed(Ping, bench.receive(request))
        assert sent(bench.receive(request)) == []
        effects = bench.run_for({"ack": 0.125, "late ack": 0.45, "timeout": 0.5}[ending])
        effects += bench.receive(Ack(relayed.seq_no)) + bench.run_for(1)
        expected = [Nack] * (nack and ending != "ack") + [Ack] * (ending != "timeout")
        assert list(map(type, messages(effects))) == expected


def test_probe_that_succeeds_over_tcp_improves_health_and_probing_continues():
    bench, _ = unanswered_probe()
    (dial,) = of_type(OpenTcpPing, bench.run_for(0.75))
    bench.context.awareness.apply(2)
    bench.silent = set(map(address, range(1, 5)))
    bench.finish(dial)
    assert bench.delays(Ping, 0.5) == [0.25]
    assert bench.swim.health_score == 1
