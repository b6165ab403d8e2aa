"""Suspicion timeouts, and the choice of the members that check a suspect for a crash."""

import pytest

from gossip.swim.effects import OpenTcpPing, SuspicionConfirmed
from gossip.swim.events import NodeGone
from gossip.swim.extensions.crash_evidence import choose_witnesses
from gossip.swim.tcp_ping import REFUSED
from gossip.types import SeqNo
from gossip.wire.messages import Ack, Suspect
from tests.gossip.machines import ME, address, alive, name, of_type
from tests.gossip.swim.bench import STATES, SwimBench, addressed


def accuse(bench, *accusers, refused=False):
    incarnation = bench.entry(1).incarnation
    claims = [Suspect(incarnation, name(1), accuser, refused) for accuser in accusers]
    return [effect for claim in claims for effect in bench.receive(claim)]


def restarting(bench, grace_s=10):
    bench.receive(alive(1, 2, tags={"away": str(grace_s)}))
    bench.drop_rumors()
    return bench


def investigate(bench):
    return bench.call(bench.swim.handle_refused, address(1))


def is_spread(bench):
    return bool(addressed(Suspect, bench.run_for(0.2)))


class TestTimeouts:
    @pytest.mark.parametrize(("grace_s", "timeout_s"), [(10, 10), (1, 4)])
    def test_restart_grace_is_a_minimum_that_confirmations_do_not_shorten(self, grace_s, timeout_s):
        bench = restarting(SwimBench(5), grace_s)
        accuse(bench, "x", "y", "z")
        assert bench.delays(NodeGone, 11) == [timeout_s]

    def test_repeated_accusation_does_not_postpone_the_timeout(self):
        bench = SwimBench(2)
        accuse(bench, "x")
        bench.run_for(3.5)
        accuse(bench, "x")
        assert bench.delays(NodeGone, 2) == [0.5]

    @pytest.mark.parametrize(("fair_hearing", "timeout_s"), [(True, 24), (False, 4)])
    def test_isolated_member_ignores_confirmations_only_with_fair_hearing(
        self, fair_hearing, timeout_s
    ):
        bench = SwimBench(5, probes=False, fair_hearing=fair_hearing)
        accuse(bench, "x", "y", "z")
        assert bench.delays(NodeGone, 30) == [timeout_s]

    def test_stall_does_not_shorten_a_suspicion(self):
        bench = SwimBench(2)
        accuse(bench, "x")
        bench.run_for(1)
        bench.call(bench.swim.handle_stall, 1)
        assert bench.delays(NodeGone, 5) == [3]

    def test_stall_postpones_a_timeout_that_a_confirmation_then_makes_overdue(self):
        bench = SwimBench(5, probes=False, fair_hearing=False)
        accuse(bench, "x")
        bench.run_for(10)
        bench.call(bench.swim.handle_stall, 1)
        accuse(bench, "y", "z")
        assert bench.delays(NodeGone, 5) == [1]

    def test_end_of_an_isolation_does_not_cancel_the_postponement_after_a_stall(self):
        bench = SwimBench(2, probes=False)
        accuse(bench, "x")
        bench.now += 3.5
        bench.context.last_contact.record_message(bench.now)
        bench.now += 10
        bench.call(bench.swim.handle_stall, 10)
        bench.receive(Ack(SeqNo(9)))
        assert bench.delays(NodeGone, 5) == [1]

    def test_refuted_suspicion_does_not_end_a_later_one(self):
        bench = SwimBench(2)
        accuse(bench, "x")
        bench.run_for(2)
        bench.receive(alive(1, 2))
        accuse(bench, "x")
        assert bench.delays(NodeGone, 5) == [4]


@pytest.mark.parametrize(
    ("members", "ring_pings", "is_restarting", "is_news", "is_reported"),
    [
        (2, True, False, True, True),
        (2, False, False, False, False),
        (2, True, True, False, False),
        (1, True, False, True, False),
    ],
)
def test_tiny_pool_gossips_the_first_confirmation_only_with_ring_pings(
    members, ring_pings, is_restarting, is_news, is_reported
):
    bench = SwimBench(members, probes=False, ring_pings=ring_pings)
    if is_restarting:
        restarting(bench)
    outcomes = []
    for accuser in "xxyz":
        reported = SuspicionConfirmed(name(1)) in accuse(bench, accuser)
        outcomes.append((is_spread(bench), reported))
        bench.drop_rumors()
    assert outcomes == [(True, False), (False, False), (is_news, is_reported), (False, False)]


class TestCrashChecks:
    def test_member_is_investigated_again_only_after_a_probe_timeout(self):
        bench, counts = SwimBench(2, probes=False), []
        for _ in range(3):
            counts.append(len(investigate(bench)))
            bench.run_for(0.25)
        assert counts == [1, 0, 1]

    @pytest.mark.parametrize(("accuser", "count"), [("x", 1), (ME, 0)])
    def test_suspect_is_investigated_only_until_it_has_refused_this_member(self, accuser, count):
        bench = SwimBench(2)
        accuse(bench, accuser, refused=True)
        assert len(investigate(bench)) == count

    @pytest.mark.parametrize("reason", ["restart", "not heeded"])
    def test_refusals_are_neither_checked_nor_counted_while_crash_evidence_is_suspended(
        self, reason
    ):
        bench = SwimBench(2, probes=False)
        restarting(bench) if reason == "restart" else bench.swim.heed_refusals(is_heeded=False)
        assert investigate(bench) + accuse(bench, "m2", ME, refused=True) == []
        assert of_type(OpenTcpPing, bench.run_for(3)) == []

    def test_only_a_new_refusal_is_spread_even_if_it_confirms_nothing(self):
        bench, outcomes = SwimBench(2, probes=False), []
        for refused in False, True, True:
            accuse(bench, "x", refused=refused)
            outcomes.append(is_spread(bench))
            bench.drop_rumors()
        assert outcomes == [True, True, False]

    def test_witnesses_are_other_alive_members_and_are_notified_of_the_first_refusal_only(self):
        bench = SwimBench(5)
        for number, state in enumerate(STATES, 2):
            bench.put(number, state)
        assert [one.to for one in accuse(bench, ME, refused=True)] == [address(2)]
        assert of_type(OpenTcpPing, accuse(bench, "m2", refused=True)) == []

    def test_only_a_chosen_witness_checks_a_refusal_that_another_member_reported(self):
        bench, outcomes = SwimBench(4), set()
        candidates = [bench.table.get(each) for each in (ME, name(3), name(4))]
        for incarnation in range(2, 20):
            bench.receive(alive(1, incarnation))
            is_chosen = candidates[0] in choose_witnesses(name(1), incarnation, candidates)
            effects = accuse(bench, "m2", refused=True)
            assert [(type(one), one.to) for one in effects] == [
                (OpenTcpPing, address(1))
            ] * is_chosen
            outcomes.add(is_chosen)
        assert outcomes == {False, True}


class TestFinalPing:
    def bench_with_evidence(self):
        bench = SwimBench(5, probes=False, fair_hearing=False)
        bench.silent = {address(1)}
        accuse(bench, ME, "m2", "m3", refused=True)
        return bench

    def test_further_refusals_cause_no_further_ping(self):
        assert self.bench_with_evidence().delays(OpenTcpPing, 3) == [1.5]

    def test_refutation_cancels_the_ping(self):
        bench = self.bench_with_evidence()
        bench.receive(alive(1, 2))
        assert bench.delays(OpenTcpPing, 3) == []

    @pytest.mark.parametrize("is_heeded", [False, True])
    def test_refused_ping_marks_the_suspect_dead_unless_crash_evidence_is_suspended(
        self, is_heeded
    ):
        bench = self.bench_with_evidence()
        (dial,) = of_type(OpenTcpPing, bench.run_for(1.5))
        bench.swim.heed_refusals(is_heeded=is_heeded)
        assert len(of_type(NodeGone, bench.finish(dial, REFUSED))) == is_heeded

    def test_after_an_ack_no_further_refusal_is_spread(self):
        bench = self.bench_with_evidence()
        (dial,) = of_type(OpenTcpPing, bench.run_for(1.5))
        bench.finish(dial)
        bench.drop_rumors()
        accuse(bench, "m4", refused=True)
        assert not is_spread(bench)
