"""Failure detection asks the hubs before an accusation, and leaves dependents to them."""

import pytest

from gossip.swim.effects import OpenTcpPing, SuspicionConfirmed
from gossip.swim.events import NodeGone
from gossip.swim.extensions import ring_monitor
from gossip.swim.hubs.pings import PENDING_MAX
from gossip.swim.hubs.topology import cause_for
from gossip.swim.tcp_ping import NO_RESPONSE, REFUSED, TIMEOUT
from gossip.types import MemberState
from gossip.wire.messages import (
    Ack,
    IndirectPing,
    Nack,
    Ping,
    Suspect,
)
from tests.gossip.machines import (
    ME,
    address,
    alive,
    messages,
    name,
    node,
    of_type,
    ping,
    suspect,
)
from tests.gossip.swim.bench import addressed
from tests.gossip.swim.hubs.bench import TAGS, HubBench, recipients


def without_m2(roles, relay_reply, tcp_failure=NO_RESPONSE, **settings):
    """Return a member whose direct pings to m2 get no ack."""
    bench = HubBench(roles, **settings)
    bench.silent, bench.tcp_failures = {address(2)}, {address(2): tcp_failure}
    bench.relay_reply = relay_reply
    return bench


def run_until_pinged(bench, number=2):
    while bench.next_ping()[0] != address(number):
        pass


def confirm_suspicion(bench):
    for accuser in "xy":
        bench.receive(suspect("m2", 1, accuser))


@pytest.mark.parametrize("detector", ["probes", "ring_pings"])
class TestProbes:
    def probing(self, detector, *replies):
        bench = without_m2("o Ho", *replies, **{detector: True})
        bench.entry(1).tcp_reached = False  # The ring skips to m2.
        run_until_pinged(bench)
        return bench

    @pytest.mark.parametrize(
        ("reply", "tcp_failure", "state"),
        [(Nack, NO_RESPONSE, "suspect"), (Ack, NO_RESPONSE, "alive"), (Ack, None, "alive")],
    )
    def test_silent_member_is_either_suspect_or_blocked(self, detector, reply, tcp_failure, state):
        bench = self.probing(detector, reply, tcp_failure)
        bench.run_for(1.04)
        assert bench.state(2) == state
        assert bench.causes() == [cause_for("m2")] * (state == "alive")

    @pytest.mark.parametrize("share", [0, 0.95, 1.02])
    def test_member_that_becomes_a_dependent_during_a_probe_is_left_alone(self, detector, share):
        bench = self.probing(detector, Nack)
        hubs_asked_s = 0.6 if detector == "probes" else 0.15
        assert bool(bench.delays(IndirectPing, share * hubs_asked_s)) == (share > 1)
        bench.set_role(2, "d")
        assert (bench.delays(IndirectPing, 4), bench.state(2)) == ([], "alive")


@pytest.mark.parametrize("news", ["ack", "tcp ack", "handshake", "confirmation"])
def test_probe_spares_the_hubs_if_its_result_is_already_clear(news):
    failure = {"tcp ack": None, "handshake": TIMEOUT}.get(news, NO_RESPONSE)
    bench = without_m2("H Ho", Nack, failure, probes=True, ring_pings=True, crash_evidence=False)
    run_until_pinged(bench)
    bench.run_for(0.55)
    if news == "ack":
        bench.receive(Ack(addressed(Ping, bench.effects)[-1][1].seq_no), address(2))
    elif news == "confirmation":
        confirm_suspicion(bench)
    assert bench.delays(IndirectPing, 0.5) == []


def test_silent_dependents_count_as_unanswered_probes_only_while_nothing_arrives():
    bench = HubBench("o dddddd", probes=True)
    bench.silent = {*map(address, range(1, 7))}
    bench.run_for(3)
    bench.context.awareness.apply(1)
    bench.run_for(2)
    assert (bench.swim.unanswered_probe_count, bench.swim.health_score) == (2, 1)
    bench.receive(ping(1))
    bench.run_for(1)
    assert (bench.swim.unanswered_probe_count, bench.swim.health_score) == (0, 0)


@pytest.mark.parametrize(("own", "expected"), [("d", [4]), ("o", [])])
def test_dependent_probes_its_hub_as_soon_as_it_hears_nothing(own, expected):
    bench = HubBench(f"{own} H" + "d" * 9, probes=True)
    bench.silent = {*map(address, range(2, 11))}
    run_until_pinged(bench, 1)
    assert bench.delays(Ping, 5, address(1)) == expected


@pytest.mark.parametrize(("own", "count"), [("o", 1), ("d", 0)])
def test_ring_continues_past_any_number_of_dependents(own, count):
    bench = HubBench(own + "o" * 9, ring_pings=True)
    for entry in bench.table.successors():
        bench.set_role(int(entry.name[1:]), "d")
    assert len(bench.delays(Ping, 1)) == count


class TestRefusedConnections:
    def refuse(self, bench, number=2):
        return bench.answer(bench.call(bench.swim.handle_refused, address(number)))

    @pytest.mark.parametrize(("reply", "state"), [(Ack, "alive"), (Nack, "suspect")])
    def test_refusal_is_a_firewall_if_a_hub_reaches_the_member(self, reply, state):
        bench = without_m2("o Ho", reply, REFUSED)
        assert recipients(Ping, self.refuse(bench)) == [2] * (reply is Ack)
        assert bench.state(2) == state

    @pytest.mark.parametrize(("role", "state"), [("o", "suspect"), ("d", "alive")])
    def test_refusal_counts_without_a_hub_if_the_member_still_has_a_path(self, role, state):
        bench = without_m2("o Ho", None, REFUSED)
        self.refuse(bench)
        bench.set_role(2, role)
        self.refuse(bench, 1)
        assert bench.state(2) == state

    def test_refusal_by_a_dependent_is_ignored(self):
        bench = HubBench("o Hod")
        [dial] = bench.call(bench.swim.handle_refused, address(2))
        bench.set_role(2, "d")
        assert bench.finish(dial, REFUSED) + self.refuse(bench, 3) == []

    def test_refusal_by_a_confirmed_suspect_needs_no_hub(self):
        bench = without_m2("o Ho", Ack, REFUSED)
        confirm_suspicion(bench)
        assert messages(self.refuse(bench)) == [Suspect(1, "m2", ME, True)]

    def test_requests_to_the_hubs_are_limited(self):
        bench = without_m2("o H" + "o" * (PENDING_MAX + 1), None)
        for number in range(2, PENDING_MAX + 3):
            bench.tcp_failures[address(number)] = REFUSED
            self.refuse(bench, number)
        assert recipients(IndirectPing, bench.effects) == [1] * PENDING_MAX


class TestSuspectDependents:
    @pytest.mark.parametrize(
        ("role", "reply", "count"), [("d", Nack, 3), ("d", Ack, 0), ("d", None, 0), ("o", Nack, 0)]
    )
    def test_three_predecessors_confirm_if_the_hubs_send_nacks(self, role, reply, count):
        bench = without_m2("o H" + role * 9, reply)
        for number in range(2, 11):
            bench.answer(bench.receive(suspect(name(number), 1, "m1")))
        bench.run_for(1)
        confirmed = {event.name for event in of_type(SuspicionConfirmed, bench.effects)}
        assert confirmed == {entry.name for entry in bench.table.successors()[:count]} - {"m1"}

    def test_timeout_waits_for_four_more_intervals_with_a_hub_and_reminds_it(self):
        bench = HubBench("o Rd", fair_hearing=False)
        bench.put(2, "suspect")
        assert bench.run_for(60) == []
        bench.set_role(1, "H")
        assert bench.delays(Suspect, 4, address(1)) == [2, 3, 4]
        assert bench.delays(NodeGone, 9) == [1]


class TestFailureListedByAHub:
    def requests(self, bench, *, sender=1, incarnation=1, state=MemberState.DEAD):
        """Deliver an entry for m2, and return the requests that the hubs get an interval later."""
        bench.fetch_state(address(sender), node(2, incarnation, state))
        bench.run_for(0.1)  # The entry first waits for a refutation.
        return addressed(IndirectPing, bench.run_for(1.01))

    @pytest.mark.parametrize(
        ("replies", "state"),
        [([Nack, Nack], "dead"), ([Nack], "suspect"), ([Nack, Nack, Ack], "suspect")],
    )
    def test_failure_needs_nacks_from_most_hubs_and_no_ack(self, replies, state):
        bench = without_m2("d HdHH", None)
        for (hub, request), reply in zip(self.requests(bench), replies, strict=False):
            bench.receive(reply(request.seq_no), hub)
        bench.run_for(1)
        assert bench.state(2) == state

    def test_check_waits_while_most_hubs_seem_to_have_failed(self):
        bench = without_m2("d HdHH", Nack)
        bench.receive_state(node(3, 1, MemberState.DEAD), node(4, 1, MemberState.DEAD))
        assert self.requests(bench) == []
        bench.receive(alive(3, 2, tags=TAGS["H"]))
        bench.run_for(1)
        assert bench.state(2) == "dead"

    def test_refutation_during_the_check_keeps_the_member_alive(self):
        bench = without_m2("d Hd", None)
        [(hub, request)] = self.requests(bench)
        bench.receive(alive(2, 2, tags=TAGS["d"]))
        bench.receive(Nack(request.seq_no), hub)
        assert bench.state(2) == "alive"

    @pytest.mark.parametrize(
        ("roles", "entry"),
        [
            ("o Ho", {}),
            ("d Hdo", {"sender": 3}),
            ("d Hd", {"incarnation": 0}),
            ("d Hd", {"state": MemberState.SUSPECT}),
        ],
    )
    def test_other_entries_start_no_check(self, roles, entry):
        bench = without_m2(roles, Nack)
        bench.put(2, "suspect")
        assert self.requests(bench, **entry) == []


class TestWatchedDependents:
    def watching(self, **settings):
        bench = without_m2("H Hd", Nack, **{"ring_pings": True} | settings)
        bench.notice_roles()
        run_until_pinged(bench)
        return bench

    def test_hub_pings_a_dependent_in_every_interval_and_dials_it_once(self):
        bench = HubBench("H d", ring_pings=True)
        bench.entry(1).tcp_reached = False
        for _ in range(30):
            bench.notice_roles()
            bench.run_for(0.099)
        assert recipients(Ping, bench.effects) == [1] * 3
        assert len(of_type(OpenTcpPing, bench.effects)) == 1

    @pytest.mark.parametrize(("responds", "state"), [(True, "suspect"), (False, "alive")])
    def test_silent_dependent_is_reported_again_only_after_a_response(self, responds, state):
        bench = self.watching()
        assert bench.delays(SuspicionConfirmed, 0.5)
        bench.receive(alive(2, 2, tags=TAGS["d"]))
        bench.silent = set() if responds else bench.silent
        bench.run_for(1)
        bench.silent = {address(2)}
        bench.run_for(1)
        assert bench.state(2) == state

    @pytest.mark.parametrize("reason", ["stall", "left", "confirmed", "no ring", "limit"])
    def test_missing_ack_is_not_always_examined(self, monkeypatch, reason):
        monkeypatch.setattr(ring_monitor, "PROBES_MAX", int(reason != "limit"))
        bench = self.watching(ring_pings=reason != "no ring")
        if reason == "stall":
            bench.call(bench.swim.handle_stall, 0.3)
        elif reason == "left":
            bench.put(2, "left")
        elif reason == "confirmed":
            confirm_suspicion(bench)
        assert bench.delays(Ping, 0.9, address(2)) == []
        assert bench.topology.is_overloaded(bench.now) == (reason == "limit")

    @pytest.mark.parametrize("news", [None, "ack", "left", "confirmed"])
    def test_dependent_that_missed_an_ack_is_probed_next_unless_there_is_news(self, news):
        bench = without_m2("H od" + "o" * 30, None, probes=True)
        bench.notice_roles()
        run_until_pinged(bench)
        if news == "ack":
            bench.receive(Ack(addressed(Ping, bench.effects)[-1][1].seq_no), address(2))
        elif news == "left":
            bench.put(2, "left")
        elif news == "confirmed":
            confirm_suspicion(bench)
        assert bool(bench.delays(OpenTcpPing, 1.64, address(2))) == (news is None)
