"""Doubtful accusations wait for a refutation."""

import pytest

from gossip.swim.effects import SuspicionConfirmed
from gossip.swim.events import NodeGone
from gossip.swim.extensions.accusation_check import FAILURE_CHECKS_PER_REFUTATION, HELD_MAX
from gossip.types import MemberState
from gossip.wire.messages import Alive, Dead, Suspect
from tests.gossip.machines import ME, address, alive, dead, name, node, of_type, suspect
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


def refute(bench, number):
    """Let a member be suspected and refute, as after an outage."""
    bench.put(number, "suspect")
    bench.receive(alive(number, 2))
    bench.drop_rumors()


def asked(bench, accusation, sender=3):
    """Deliver an accusation, and return the numbers of the members that it is sent on to."""
    return recipients(Suspect, bench.receive(accusation, address(sender)))


class TestSuspicion:
    ACCUSATION = suspect("m2", 1, "m4")

    @pytest.fixture
    def bench(self):
        """A pool in which the sender, m3, has just returned."""
        bench = HubBench("o Hoooo")
        refute(bench, 3)
        return bench

    def test_suspicion_from_a_healthy_sender_applies_at_once(self, bench):
        assert asked(bench, self.ACCUSATION, sender=5) == []
        assert bench.state(2) == "suspect"

    def test_suspicion_from_a_suspect_sender_is_checked(self, bench):
        bench.put(5, "suspect")
        assert asked(bench, self.ACCUSATION, sender=5) == [2]

    def test_refuted_suspicion_is_not_passed_on_and_its_sender_is_corrected(self, bench):
        assert asked(bench, self.ACCUSATION) == [2]
        assert (bench.state(2), len(bench.context.rumors)) == ("alive", 0)
        bench.receive(alive(2, 2))
        assert addressed(Alive, bench.run_for(0.2)) == [(address(3), alive(2, 2))]
        assert bench.state(2) == "alive"

    def test_accusers_share_one_check_and_apply_after_a_tenth_of_a_second(self, bench):
        assert [asked(bench, suspect("m2", 1, by)) for by in "ab"] == [[2], []]
        assert bench.delays(SuspicionConfirmed, 1) == [0.1]

    def test_check_holds_a_bounded_number_of_messages(self, bench):
        for number in range(20):
            asked(bench, suspect("m2", 1, f"x{number}"))
        bench.receive(alive(2, 2))
        assert len(addressed(Alive, bench.run_for(0.2))) == HELD_MAX

    @pytest.mark.parametrize(("known", "checked"), [("a", [2]), ("m4", []), ("a b", [])])
    def test_only_the_first_confirmation_is_checked(self, bench, known, checked):
        for accuser in known.split():
            bench.receive(suspect("m2", 1, accuser))
        assert asked(bench, self.ACCUSATION) == checked

    @pytest.mark.parametrize(
        ("rumor_count", "after_s", "checked"), [(1, 3, [2]), (1, 5, []), (2, 29, [2]), (2, 31, [])]
    )
    def test_doubt_ends_sooner_while_gossip_is_quiet(self, bench, rumor_count, after_s, checked):
        bench.run_for(after_s)
        for number in range(rumor_count):
            bench.receive(alive(4 + number, 2))
        assert asked(bench, self.ACCUSATION) == checked

    def test_member_that_has_just_refuted_is_not_asked_again(self, bench):
        refute(bench, 2)
        assert asked(bench, suspect("m2", 2, "m4")) == []
        assert bench.state(2) == "suspect"

    def test_refused_connection_needs_no_check(self, bench):
        asked(bench, Suspect(1, "m2", "m4", refused=True))
        assert bench.state(2) == "suspect"

    def test_pool_without_hubs_checks_nothing(self, bench):
        bench.topology.role_of = None
        assert asked(bench, self.ACCUSATION) == []

    def test_member_that_may_be_cut_off_checks_rumors_but_not_announcements(self):
        bench = HubBench("o ooooo", probes=True, tcp_pings=False)
        bench.silent = {address(number) for number in range(1, 6)}
        while not bench.swim.health_score:
            bench.step()
        sender, first, second, _ = (n for n in range(1, 6) if bench.state(n) == "alive")
        assert asked(bench, suspect(name(first), 1, "x"), sender) == [first]
        for accuser in name(sender), "witness":
            assert asked(bench, suspect(name(second), 1, accuser), sender) == []

    @pytest.mark.parametrize("state", [MemberState.SUSPECT, MemberState.DEAD])
    def test_entry_of_a_push_pull_is_checked_before_it_confirms_a_suspicion(self, bench, state):
        bench.put(2, "suspect")
        assert recipients(Suspect, bench.receive_state(node(2, 1, state))) == [2]
        assert bench.delays(SuspicionConfirmed, 1) == [0.1]

    @pytest.mark.parametrize(
        ("state", "checked"), [(MemberState.SUSPECT, []), (MemberState.DEAD, [2])]
    )
    def test_only_a_dead_entry_is_checked_without_a_sign_of_an_outage(self, state, checked):
        bench = HubBench("o Hoo")
        bench.put(2, "suspect")
        assert recipients(Suspect, bench.receive_state(node(2, 1, state))) == checked

    def test_member_that_is_gone_is_not_asked(self, bench):
        bench.put(2, "left")
        assert asked(bench, self.ACCUSATION) == []

    @pytest.mark.parametrize(("role", "checked_count"), [("o", 64), ("d", 2)])
    def test_suspicions_beyond_the_rate_limit_apply_at_once(self, monkeypatch, role, checked_count):
        monkeypatch.setattr("gossip.swim.extensions.accusation_check.CHECKS_BURST", 64)
        bench, numbers = HubBench("o H" + role * 70), range(2, 72)
        bench.receive_state(*(node(number, 1, MemberState.DEAD) for number in numbers))
        assert [bench.state(number) for number in numbers].count("alive") == checked_count


class TestFailureOfASuspect:
    def suspecting_m2(self, roles="o Hoo"):
        """Return a pool in which m3 has refuted since m2 became suspect."""
        bench = HubBench(roles)
        bench.put(2, "suspect")
        bench.run_for(2)
        refute(bench, 3)
        return bench

    def test_timeout_is_checked_once_if_another_member_has_refuted(self):
        bench = self.suspecting_m2()
        assert bench.delays(Suspect, 22.05, address(2)) == [22]
        assert bench.delays(NodeGone, 1) == [0.05]

    def test_dead_message_is_checked_if_another_member_has_refuted(self):
        bench = self.suspecting_m2()
        assert [asked(bench, dead("m2", 1, by)) for by in "ab"] == [[2], []]
        assert bench.delays(NodeGone, 1) == [0.1]

    @pytest.mark.parametrize(("roles", "is_refused"), [("o Hoo", True), ("o Hdo", False)])
    def test_crash_or_failure_behind_a_firewall_applies_at_once(self, roles, is_refused):
        bench = self.suspecting_m2(roles)
        bench.receive(Dead(1, "m2", "m1", is_refused))
        assert bench.state(2) == "dead"

    def test_refutation_before_the_suspicion_permits_no_check(self):
        bench = HubBench("o Hoo")
        refute(bench, 3)
        bench.run_for(1)
        bench.put(2, "suspect")
        assert bench.delays(NodeGone, 30) == [24]

    def test_one_refutation_permits_only_a_few_checks(self):
        bench = HubBench("o H" + "o" * 9)
        for number in range(3, 11):
            bench.put(number, "suspect")
        bench.run_for(2)
        refute(bench, 2)
        assert len(bench.delays(Suspect, 30)) == FAILURE_CHECKS_PER_REFUTATION
