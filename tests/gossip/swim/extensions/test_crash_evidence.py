"""Crash evidence: refused connections shorten a suspicion, but timeouts do not."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.config import SwimConfig, lan
from gossip.serf.events import Effect, MemberFailed
from gossip.swim.effects import OpenTcpPing
from gossip.swim.extensions.crash_evidence import REFUSALS_MAX, CrashEvidence, choose_witnesses
from gossip.swim.table import MemberEntry
from gossip.types import Address, Incarnation, MemberName, MemberState
from gossip.wire.codec import decode_message_untrusted, encode_message
from gossip.wire.messages import Ack, Dead, Suspect
from tests.gossip.machines import (
    ME,
    NO_TAGS,
    VSN,
    Bench,
    address,
    alive,
    messages,
    name,
    of_type,
    sent,
    suspect,
)

LIFEGUARD_S = 24.0
"""The suspicion timeout in a small pool without confirmations: 6 times 4 seconds."""


def refused(accused: int, witness: MemberName, incarnation: int = 1) -> Suspect:
    return Suspect(Incarnation(incarnation), name(accused), witness, True)


def settled_bench(members: int = 3, swim: SwimConfig | None = None) -> Bench:
    """Return a bench that has reached all members by TCP and sent its initial rumors."""
    bench = Bench(members=members, swim=swim or lan())
    bench.run_for(6.0 * members)
    bench.peers_answer = False
    bench.effects.clear()
    return bench


def dials(effects: list[Effect], number: int) -> list[OpenTcpPing]:
    return [dial for dial in of_type(OpenTcpPing, effects) if dial.to == address(number)]


def refuse(bench: Bench, dial: OpenTcpPing) -> list[Effect]:
    failed = bench.machine.handle_stream_failed(dial.stream_id, "refused", now=bench.now)
    return [*bench.record(failed)]


def datagram_refused(bench: Bench, number: int) -> list[Effect]:
    return [*bench.record(bench.machine.handle_refused(address(number), now=bench.now))]


def accuse_by_own_refusal(bench: Bench, number: int = 1) -> list[Effect]:
    (dial,) = dials(datagram_refused(bench, number), number)
    return refuse(bench, dial)


def failed(effects: list[Effect]) -> list[MemberName]:
    return [event.member.name for event in of_type(MemberFailed, effects)]


def test_refusals_do_not_shorten_suspicion_when_disabled_at_runtime() -> None:
    bench = settled_bench()
    bench.machine.heed_refusals(is_heeded=False)
    assert dials(datagram_refused(bench, 1), 1) == []
    bench.receive(refused(1, name(2)))
    bench.receive(refused(1, name(3)))
    assert failed(bench.run_for(LIFEGUARD_S / 6 - 1)) == []


class TestSuspecting:
    def test_port_unreachable_and_refused_tcp_ping_start_a_suspicion(self) -> None:
        bench = settled_bench()
        accusing = accuse_by_own_refusal(bench)
        assert refused(1, ME) in messages(accusing)

    def test_only_two_witnesses_are_notified_directly(self) -> None:
        bench = settled_bench(9)
        recipients = [packet.to for packet in sent(accuse_by_own_refusal(bench))]
        assert len(recipients) == 2
        assert address(1) not in recipients

    def test_acked_tcp_ping_starts_no_suspicion(self) -> None:
        bench = settled_bench()
        (dial,) = dials(datagram_refused(bench, 1), 1)
        acked = bench.machine.handle_tcp_ack(dial.stream_id, Ack(dial.ping.seq_no), now=bench.now)
        assert messages(acked) == []

    @pytest.mark.parametrize("reason", ["timeout", "closed", "no route to host"])
    def test_tcp_failure_other_than_refusal_starts_no_suspicion(self, reason: str) -> None:
        bench = settled_bench()
        (dial,) = dials(datagram_refused(bench, 1), 1)
        effects = bench.machine.handle_stream_failed(dial.stream_id, reason, now=bench.now)
        assert messages(effects) == []

    def test_refusal_is_ignored_if_member_was_never_reached_by_tcp(self) -> None:
        bench = Bench(members=1)
        bench.peers_answer = False
        (dial,) = dials(datagram_refused(bench, 1), 1)
        assert refuse(bench, dial) == []

    def test_address_change_resets_tcp_reachability(self) -> None:
        bench = settled_bench(swim=replace(lan(), dead_node_reclaim_s=1))
        elsewhere = Address("10.9.9.9", 7946)
        bench.receive(Dead(Incarnation(1), name(1), name(1)))
        bench.receive(alive(1, 5, at=elsewhere))
        effects = bench.machine.handle_refused(elsewhere, now=bench.now)
        (dial,) = of_type(OpenTcpPing, effects)
        assert of_type(Suspect, messages(refuse(bench, dial))) == []

    def test_refusal_for_an_older_incarnation_is_ignored(self) -> None:
        bench = settled_bench()
        (dial,) = dials(datagram_refused(bench, 1), 1)
        bench.receive(alive(1, 2))
        assert refuse(bench, dial) == []

    def test_burst_of_icmp_errors_causes_one_tcp_ping(self) -> None:
        bench = settled_bench()
        effects = [e for _ in range(50) for e in datagram_refused(bench, 1)]
        assert len(dials(effects, 1)) == 1

    def test_refused_fallback_ping_adds_crash_evidence_to_the_suspicion(self) -> None:
        bench = settled_bench(1)
        bench.run_until_probe()
        (dial,) = dials(bench.run_for(0.6), 1)
        refuse(bench, dial)
        assert refused(1, ME) in messages(bench.run_for(1.0))

    def test_refusals_are_ignored_when_disabled_in_config(self) -> None:
        bench = settled_bench(swim=replace(lan(), crash_evidence=False))
        assert datagram_refused(bench, 1) == []
        bench.receive(refused(1, name(2)))
        bench.receive(refused(1, name(3)))
        assert failed(bench.run_for(3.9)) == []


class TestWitnessing:
    def test_two_witnesses_are_chosen_regardless_of_candidate_order(self) -> None:
        entries = [entry(number) for number in range(3, 40)]
        for accused in ("a", "b", "c"):
            chosen = choose_witnesses(MemberName(accused), Incarnation(1), entries)
            assert len({e.name for e in chosen}) == 2
            reordered = choose_witnesses(MemberName(accused), Incarnation(1), entries[::-1])
            assert reordered == chosen

    def test_every_member_is_sometimes_chosen_as_witness(self) -> None:
        entries = [entry(number) for number in range(10)]
        chosen = {
            e.name
            for number in range(200)
            for e in choose_witnesses(MemberName(f"x{number}"), Incarnation(number), entries)
        }
        assert len(chosen) == 10

    def test_only_candidate_witness_pings_and_reports_its_refusal(self) -> None:
        bench = settled_bench(2)
        (dial,) = dials([*bench.receive(refused(1, name(2)))], 1)
        refuse(bench, dial)
        assert refused(1, ME) in messages(bench.run_for(0.3))

    def test_suspicion_without_evidence_causes_no_tcp_ping(self) -> None:
        bench = settled_bench(2)
        assert dials([*bench.receive(suspect(name(1), 1, "m2"))], 1) == []


class TestCrashFloor:
    def bench_with_complete_evidence(self) -> Bench:
        bench = settled_bench()
        accuse_by_own_refusal(bench)
        bench.run_for(0.2)
        bench.receive(refused(1, name(2)))
        return bench

    def test_two_refusals_and_a_refused_final_ping_declare_the_member_dead(self) -> None:
        bench = self.bench_with_complete_evidence()
        before = bench.run_for(1.29)
        assert failed(before) == []
        (dial,) = dials(bench.run_for(0.02), 1)
        declaring = refuse(bench, dial)
        assert failed(declaring) == [name(1)]
        spread = messages(declaring) + messages(bench.run_for(0.5))
        assert Dead(Incarnation(1), name(1), ME, True) in spread

    def test_acked_final_ping_restores_the_normal_timeout(self) -> None:
        bench = self.bench_with_complete_evidence()
        *_, dial = dials(bench.run_for(1.31), 1)
        bench.record(
            bench.machine.handle_tcp_ack(dial.stream_id, Ack(dial.ping.seq_no), now=bench.now)
        )
        bench.receive(refused(1, name(3)))
        # Four seconds in total: three members confirm, as they would without crash evidence.
        assert failed(bench.run_for(2.0)) == []
        assert failed(bench.run_for(1.0)) == [name(1)]

    def test_timed_out_final_ping_restores_the_normal_timeout(self) -> None:
        bench = self.bench_with_complete_evidence()
        *_, dial = dials(bench.run_for(1.31), 1)
        bench.record(bench.machine.handle_stream_failed(dial.stream_id, "timeout", now=bench.now))
        assert failed(bench.run_for(2.0)) == []

    def test_refutation_before_the_final_ping_cancels_the_suspicion(self) -> None:
        bench = self.bench_with_complete_evidence()
        bench.receive(alive(1, 2))
        assert failed(bench.run_for(3.0)) == []
        member = bench.machine.member(name(1))
        assert member is not None
        assert member.incarnation == 2

    def test_refutation_during_the_final_ping_cancels_the_suspicion(self) -> None:
        bench = self.bench_with_complete_evidence()
        *_, dial = dials(bench.run_for(1.31), 1)
        bench.receive(alive(1, 2))
        assert failed(refuse(bench, dial)) == []

    def test_local_refusal_alone_does_not_shorten_the_suspicion(self) -> None:
        bench = settled_bench()
        accuse_by_own_refusal(bench)
        assert failed(bench.run_for(LIFEGUARD_S - 2)) == []

    def test_remote_refusals_alone_count_only_as_confirmations(self) -> None:
        bench = settled_bench(6)
        start = bench.now
        for witness in (2, 3, 4, 5, 6):
            bench.receive(refused(1, name(witness)))
        assert failed(bench.run_for(3.9)) == []
        assert bench.now - start < LIFEGUARD_S

    def test_suspicion_is_not_shortened_in_a_pool_of_two(self) -> None:
        bench = settled_bench(1)
        accuse_by_own_refusal(bench)
        assert failed(bench.run_for(3.5)) == []

    def test_the_floor_is_configurable(self) -> None:
        bench = settled_bench(swim=replace(lan(), crash_floor_s=0.5))
        accuse_by_own_refusal(bench)
        bench.receive(refused(1, name(2)))
        assert len(dials(bench.run_for(0.51), 1)) == 1


@given(
    st.lists(
        st.tuples(st.sampled_from(["me", "a", "b", "c", "d", "e"]), st.floats(0, 5)), max_size=12
    )
)
def test_evidence_requires_a_local_and_a_remote_refusal(
    reports: list[tuple[str, float]],
) -> None:
    reports.sort(key=lambda pair: pair[1])
    evidence = CrashEvidence(MemberName("me"), floor_s=1.5)
    for witness, at in reports:
        evidence.record(MemberName(witness), now=at)
    witnesses = {witness for witness, _ in reports}
    if "me" in witnesses and len(witnesses) >= 2:
        assert evidence.due_at == reports[0][1] + 1.5
    else:
        assert evidence.due_at is None


def entry(number: int) -> MemberEntry:
    where = address(number)
    return MemberEntry(
        name(number), where.packed, where.port, NO_TAGS, VSN, Incarnation(1), MemberState.ALIVE, 0.0
    )


def test_refused_field_is_appended_after_memberlist_fields() -> None:
    plain = encode_message(suspect(name(1), 7, "m2"))
    extended = encode_message(refused(1, name(2), 7))
    assert b"Refused" not in plain
    assert extended.startswith(plain[:1])
    assert plain[2:] in extended
    assert decode_message_untrusted(extended) == refused(1, name(2), 7)


def test_remote_refusals_count_once_each_up_to_a_limit_and_a_local_one_always_counts() -> None:
    evidence = CrashEvidence(ME, floor_s=1.5)
    assert [evidence.record(name(0), now=1.0) for _ in range(2)] == [True, False]
    counted = [evidence.record(name(n), now=2.0) for n in range(1, REFUSALS_MAX + 1)]
    assert counted == [True] * (REFUSALS_MAX - 1) + [False]
    assert (evidence.wants_own, evidence.due_at) == (True, None)
    assert evidence.record(ME, now=3.0)
    assert (evidence.wants_own, evidence.due_at) == (False, 2.5)


@pytest.mark.parametrize("witnesses", [[], [ME, name(1)]])
def test_voided_evidence_has_no_deadline_and_ignores_refused_connections(
    witnesses: list[MemberName],
) -> None:
    evidence = CrashEvidence(ME, floor_s=1.5)
    for witness in witnesses:
        evidence.record(witness, now=1.0)
    evidence.void()
    assert not evidence.record(name(2), now=2.0)
    assert (evidence.wants_own, evidence.due_at) == (False, None)
