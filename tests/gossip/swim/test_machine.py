"""The SWIM state machine's scheduling, contact tracking, and rules for replying."""

from itertools import product
from math import inf

import pytest

from gossip.swim import drops
from gossip.swim.effects import OpenPushPull, OpenTcpPing, StallNoticed
from gossip.swim.events import NodeGone, UserMessageReceived
from gossip.swim.machine import NON_MEMBER_REPLIES_PER_S
from gossip.types import Address, SeqNo
from gossip.wire.messages import Ack, Alive, IndirectPing, Ping, UserMessage
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NON_MEMBER,
    address,
    alive,
    dead,
    drop_reasons,
    name,
    node,
    of_type,
    ping,
    sent,
    suspect,
)
from tests.gossip.swim.bench import ELSEWHERE, STATES, SwimBench, addressed

BURST = int(NON_MEMBER_REPLIES_PER_S)


def indirect_ping(target, requester, sender="x"):
    to = target.packed, target.port, name(2)
    return IndirectPing(SeqNo(7), *to, False, requester.packed, requester.port, sender)


def test_state_and_incarnation_are_reported_for_each_member():
    bench = SwimBench(4)
    for number, state in enumerate(STATES, 1):
        bench.put(number, state)
    names = [name(number) for number in range(1, 6)]
    assert list(filter(bench.swim.is_suspect, names)) == [name(2)]
    assert list(map(bench.swim.incarnation_of, names)) == [1, 1, 1, 1, None]


@pytest.mark.parametrize(("is_configured", "is_heeded"), [*product([False, True], repeat=2)])
def test_port_unreachable_is_checked_only_if_crash_evidence_is_on_and_not_suspended(
    is_configured, is_heeded
):
    bench = SwimBench(1, crash_evidence=is_configured)
    bench.swim.heed_refusals(is_heeded=is_heeded)
    effects = bench.call(bench.swim.handle_refused, address(1))
    assert bool(effects) is (is_configured and is_heeded)


@pytest.mark.parametrize("ending", ["sent", "no peers"])
def test_leave_is_spread_once_it_is_sent_or_no_peer_is_left(ending):
    bench = SwimBench(1)
    assert bench.swim.is_leave_spread
    bench.call(bench.swim.leave)
    assert not bench.swim.is_leave_spread
    if ending == "sent":
        bench.run_for(2)
    else:
        bench.receive(dead(name(1), 1, "m1"))
    assert bench.swim.is_leave_spread


def test_user_message_is_passed_up_with_its_source():
    effects = SwimBench(1).receive(UserMessage(b"x"), address(1))
    assert effects == [UserMessageReceived(b"x", address(1))]


class TestGossipRounds:
    def test_round_is_scheduled_only_with_rumors_and_peers(self):
        alone, idle = SwimBench(probes=False), SwimBench(1, probes=False)
        alone.call(alone.swim.set_meta, b"")
        assert alone.swim.next_deadline_at == idle.swim.next_deadline_at == inf

    @pytest.mark.parametrize("members", [0, 1])
    def test_timer_without_rumors_or_peers_does_not_delay_the_next_round(self, members):
        bench = SwimBench(members, probes=False)
        if not members:
            bench.call(bench.swim.set_meta, b"")
        bench.now += 1
        bench.call(bench.swim.handle_timer)
        bench.receive(alive(2))
        assert addressed(Alive, bench.run_for(0))

    def test_round_neither_runs_early_nor_delays_an_earlier_timer(self):
        bench = SwimBench(1, probes=False)
        bench.call(bench.swim.set_meta, b"")
        assert bench.step()
        timer = bench.context.deadlines.call_at(bench.now + 0.1, lambda _now: None)
        assert bench.swim.next_deadline_at == timer.at
        assert bench.delays(Alive, 0.5) == [0.2, 0.4]

    @pytest.mark.parametrize(("after_s", "recipients"), [(30, [1, 2]), (30.5, [1])])
    def test_round_goes_only_to_live_and_recently_dead_peers(self, after_s, recipients):
        bench = SwimBench(3, probes=False, gossip_nodes=9)
        bench.put(2, "dead")
        bench.put(3, "left")
        bench.now += after_s
        bench.call(bench.swim.set_meta, b"")
        assert sorted(one.to for one in bench.step()) == list(map(address, recipients))


class TestStalls:
    @pytest.mark.parametrize(("stalled_s", "is_noticed"), [(0.125, False), (0.25, True)])
    def test_stall_is_reported_only_if_it_lasts_at_least_stall_s_min(self, stalled_s, is_noticed):
        expected = [StallNoticed(stalled_s)] * is_noticed
        late, told = SwimBench(probes=False), SwimBench(probes=False)
        late.context.deadlines.call_at(late.now + 1, lambda _now: None)
        late.now = told.now = late.now + 1 + stalled_s
        assert late.call(late.swim.handle_timer) == expected
        assert told.call(told.swim.handle_stall, stalled_s) == expected


CONTACTS = {
    "datagram": lambda bench: bench.receive(Ack(SeqNo(9))),
    "TCP ack": lambda bench: bench.call(bench.swim.handle_tcp_ack, 99, Ack(SeqNo(9))),
    "push/pull": lambda bench: bench.receive_state(node(2)),
    "push/pull reply": lambda bench: bench.fetch_state(address(2)),
}


@pytest.mark.parametrize("contact", CONTACTS)
@pytest.mark.parametrize(
    ("silent_s", "fair_hearing", "total_s"), [(2, True, 24), (10, True, 34), (10, False, 24)]
)
def test_any_message_ends_isolation_and_extends_suspicions_by_its_duration(
    contact, silent_s, fair_hearing, total_s
):
    bench = SwimBench(5, probes=False, fair_hearing=fair_hearing)
    bench.put(1, "suspect")
    bench.run_for(silent_s)
    CONTACTS[contact](bench)
    assert bench.delays(NodeGone, 40) == [total_s - silent_s]


@pytest.mark.parametrize(
    ("source", "total_s"),
    [(address(2), 34), (Address(address(2).host, 50000), 34), (NON_MEMBER, 24)],
)
def test_user_message_ends_isolation_only_if_it_comes_from_a_members_host(source, total_s):
    bench = SwimBench(5, probes=False)
    bench.put(1, "suspect")
    bench.run_for(10)
    bench.receive(UserMessage(b"\x83"), source)
    assert bench.delays(NodeGone, 40) == [total_s - 10]


class TestUnknownAccusers:
    @pytest.mark.parametrize("accuse", [suspect, dead])
    @pytest.mark.parametrize(
        ("members", "source", "is_corrected"),
        [(1, address(1), True), (1, NON_MEMBER, False), (0, NON_MEMBER, True)],
    )
    def test_non_member_gets_a_refutation_only_from_a_member_without_peers(
        self, accuse, members, source, is_corrected
    ):
        effects = SwimBench(members).receive(accuse(ME, 1, "x"), source)
        assert [one.to for one in sent(effects)] == [source] * is_corrected
        assert bool(of_type(OpenPushPull, effects)) is not is_corrected

    def test_unknown_accuser_causes_no_sync_if_it_accuses_a_peer_or_during_a_leave(self):
        bench = SwimBench(2)
        assert bench.receive(suspect(name(1), 1, "x")) == []
        bench.call(bench.swim.leave)
        assert bench.receive(suspect(ME, 1, "x")) == []


class TestReplyAddresses:
    @pytest.mark.parametrize(
        ("addr", "port", "to"),
        [
            (ELSEWHERE.packed, 7946, ELSEWHERE),
            (address(1).packed, 9, address(1)._replace(port=9)),
            (ELSEWHERE.packed, 0, NON_MEMBER),
            (b"", 7946, NON_MEMBER),
        ],
    )
    def test_members_name_does_not_exempt_another_address_from_the_rate_limit(self, addr, port, to):
        bench, request = SwimBench(1), Ping(SeqNo(1), ME, addr, port, name(1))
        replies = [one.to for _ in range(BURST) for one in bench.receive(request)]
        assert replies == [to] * BURST
        effects = bench.receive(request)
        assert (sent(effects), drop_reasons(effects)) == ([], [drops.ANSWER_RATE])

    @pytest.mark.parametrize(
        ("target", "requester", "is_relayed"),
        [
            (address(2), address(1), True),
            (address(2), NON_MEMBER, False),
            (NON_MEMBER, address(1), False),
        ],
    )
    def test_above_the_rate_limit_pings_are_relayed_only_between_members(
        self, target, requester, is_relayed
    ):
        bench = SwimBench(2)
        for _ in range(BURST):
            bench.receive(Ping(SeqNo(1), ME))
        effects = bench.receive(indirect_ping(target, requester))
        assert [one.to for one in sent(effects)] == [target] * is_relayed

    @pytest.mark.parametrize(("port", "used"), [(0, MY_ADDRESS.port), (9, 9)])
    def test_relayed_ping_goes_to_the_given_port_or_else_the_local_one(self, port, used):
        request = indirect_ping(ELSEWHERE._replace(port=port), address(1))
        assert [one.to for one in SwimBench(1).receive(request)] == [ELSEWHERE._replace(port=used)]

    def test_tcp_ping_without_a_source_address_is_acked(self):
        assert SwimBench().swim.handle_tcp_ping(Ping(SeqNo(7), ME)) == Ack(SeqNo(7))

    def test_ping_for_another_name_gets_no_ack(self):
        assert sent(SwimBench(1).receive(ping(1, "you"))) == []


def test_streams_of_all_kinds_have_distinct_ids():
    bench = SwimBench(5, ring_pings=True, push_pull_interval_s=1)
    bench.silent = set(map(address, range(1, 6)))
    for number in 1, 2:
        bench.put(number, "dead")
        bench.receive(alive(number, 2), address(number))
    bench.call(bench.swim.handle_refused, address(3))
    bench.run_for(3)
    ids = [one.stream_id for one in of_type(OpenTcpPing | OpenPushPull, bench.effects)]
    assert len(set(ids)) == len(ids) > 6
