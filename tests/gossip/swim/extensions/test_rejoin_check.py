"""A dead member that announces itself as alive must ack a ping before it is accepted."""

import pytest
from msgspec import structs

from gossip.serf.events import MemberJoined, MemberStatus
from gossip.swim import drops
from gossip.swim.effects import OpenTcpPing, SendPacket
from gossip.swim.events import NodeJoined
from gossip.swim.extensions.rejoin_check import TCP_PINGS_MAX
from gossip.types import MemberState, SeqNo
from gossip.wire.messages import Ack, Ping, PushPull
from tests.gossip.machines import (
    VSN,
    Bench,
    address,
    alive,
    dead,
    drop_reasons,
    messages,
    name,
    node,
    of_type,
)
from tests.gossip.swim.bench import STATES, SwimBench, addressed, speaking


def bench_with_a_dead_member() -> Bench:
    bench = Bench(members=3)
    bench.receive(dead(name(1), 1, "m2"))
    bench.peers_answer = False
    return bench


def ping_to(effects: object) -> Ping:
    sent = of_type(SendPacket, effects)
    (ping,) = [
        message
        for message in messages(sent)
        if isinstance(message, Ping) and message.node == name(1)
    ]
    return ping


def test_dead_member_rejoins_after_acking() -> None:
    bench = bench_with_a_dead_member()
    effects = bench.receive(alive(1, 2), source=address(1))
    assert not of_type(MemberJoined, effects)
    assert of_type(MemberJoined, bench.receive(Ack(ping_to(effects).seq_no), source=address(1)))


def test_dead_member_stays_dead_without_an_ack() -> None:
    bench = bench_with_a_dead_member()
    for incarnation in range(2, 6):
        bench.receive(alive(1, incarnation), source=address(1))
        bench.exchange(PushPull(False, (node(1, incarnation),)))
        bench.run_for(5.0)
    member = bench.machine.member(name(1))
    assert member is not None
    assert member.status is MemberStatus.FAILED


def test_tcp_ack_is_accepted_if_udp_is_lost() -> None:
    bench = bench_with_a_dead_member()
    bench.receive(alive(1, 2), source=address(1))
    (dial,) = [
        request for request in of_type(OpenTcpPing, bench.run_for(0.6)) if request.to == address(1)
    ]
    machine = bench.machine
    wrong = machine.handle_tcp_ack(dial.stream_id, Ack(SeqNo(0)), now=bench.now)
    assert not of_type(MemberJoined, bench.record(wrong))
    effects = machine.handle_tcp_ack(dial.stream_id, Ack(dial.ping.seq_no), now=bench.now)
    assert of_type(MemberJoined, bench.record(effects))


def test_alive_relayed_by_a_third_member_needs_no_check() -> None:
    bench = bench_with_a_dead_member()
    assert of_type(MemberJoined, bench.receive(alive(1, 2), source=address(2)))


def test_latest_alive_message_is_applied_after_the_ack() -> None:
    bench = bench_with_a_dead_member()
    ping = ping_to(bench.receive(alive(1, 2), source=address(1)))
    bench.receive(alive(1, 3), source=address(1))
    bench.receive(Ack(ping.seq_no), source=address(1))
    (found,) = [
        entry for entry in bench.exchange(PushPull(False, ())).nodes if entry.name == name(1)
    ]
    assert (found.incarnation, found.state) == (3, MemberState.ALIVE)


def checking(vsn=VSN, **settings):
    """Return a bench in which the dead m1 has announced its return, and the ping to m1."""
    bench = SwimBench(3, probes=False, **settings)
    bench.put(1, "dead")
    bench.silent = {address(1)}
    [(_, check)] = addressed(Ping, bench.receive(alive(1, 3, vsn=vsn), address(1)))
    return bench, check


@pytest.mark.parametrize("incarnation", [2, 3])
def test_further_announcements_cause_no_ping_and_replace_only_an_older_one(incarnation):
    bench, check = checking()
    assert bench.receive(alive(1, incarnation, tags={"a": "b"}), address(1)) == []
    (joined,) = bench.receive(Ack(check.seq_no))
    assert joined.node == node(1, 3)
    assert of_type(OpenTcpPing, bench.run_for(2)) == []


@pytest.mark.parametrize(
    ("tcp_pings", "pmax", "has_tcp"), [(True, 3, True), (True, 2, False), (False, 3, False)]
)
def test_unanswered_check_ends_so_that_only_a_new_one_can_succeed(tcp_pings, pmax, has_tcp):
    bench, check = checking(speaking(pmax), tcp_pings=tcp_pings)
    effects = bench.run_for(1.0 if has_tcp else 0.5)
    assert len(of_type(OpenTcpPing, effects)) == has_tcp
    assert drop_reasons(effects) == [drops.REJOIN_PING_FAILED]
    assert bench.receive(Ack(check.seq_no)) == []
    [(_, check)] = addressed(Ping, bench.receive(alive(1, 3), address(1)))
    assert of_type(NodeJoined, bench.receive(Ack(check.seq_no)))


def test_tcp_ack_ends_the_check_only_on_its_own_stream():
    bench, _ = checking()
    (dial,) = bench.run_for(0.5)
    assert bench.finish(structs.replace(dial, stream_id=999)) == []
    assert of_type(NodeJoined, bench.finish(dial))
    assert drop_reasons(bench.run_for(2)) == []


def test_members_above_the_limit_of_pending_checks_rejoin_unchecked(monkeypatch):
    monkeypatch.setattr("gossip.swim.extensions.rejoin_check.PENDING_CHECKS_MAX", 2)
    bench, _ = checking()
    for number in 2, 3:
        bench.put(number, "dead")
    for number in 2, 3, 1:
        bench.receive(alive(number, 4), address(number))
    assert list(map(bench.state, [1, 2, 3])) == ["dead", "dead", "alive"]


@pytest.mark.parametrize("state", [*STATES, "reaped"])
@pytest.mark.parametrize("way", ["itself", "a peer", "incoming push/pull", "push/pull reply"])
def test_only_a_dead_member_that_may_have_announced_itself_is_checked(state, way):
    bench = SwimBench(2)
    bench.put(1, state)
    if way == "incoming push/pull":
        bench.receive_state(node(1, 2))
    elif way == "push/pull reply":
        bench.fetch_state(address(1), node(1, 2))
    else:
        bench.receive(alive(1, 2), address(1 if way == "itself" else 2))
    is_checked = state in ("dead", "reaped") and way in ("itself", "incoming push/pull")
    assert (bench.state(1) != "alive") is is_checked


def test_new_holder_of_a_reaped_name_is_not_checked():
    bench = SwimBench(1)
    bench.put(1, "reaped")
    assert of_type(NodeJoined, bench.receive_state(node(1)._replace(port=1)))


def waiting_to_dial():
    """Start `TCP_PINGS_MAX` + 1 rejoin checks, and let their UDP pings time out.

    Return the bench, the UDP ping of the last check, and the TCP pings that were opened.
    """
    numbers = range(1, TCP_PINGS_MAX + 2)
    bench = SwimBench(len(numbers), probes=False)
    bench.silent = {*map(address, numbers)}
    for number in numbers:
        bench.put(number, "dead")
    for number in numbers:
        [(_, ping)] = addressed(Ping, bench.receive(alive(number, 3), address(number)))
    return bench, ping, of_type(OpenTcpPing, bench.run_for(0.5))


@pytest.mark.parametrize("is_answered", [True, False])
def test_check_above_the_limit_of_tcp_pings_dials_after_the_others_end(is_answered):
    bench, ping, dials = waiting_to_dial()
    assert len(dials) == len({dial.stream_id for dial in dials}) == TCP_PINGS_MAX
    if is_answered:
        for dial in dials:
            bench.finish(dial)
    (last,) = of_type(OpenTcpPing, bench.run_for(0.5))
    (joined,) = of_type(NodeJoined, bench.finish(last))
    assert joined.node.name == ping.node


def test_late_udp_ack_ends_a_check_that_waits_to_dial():
    bench, ping, _ = waiting_to_dial()
    assert of_type(NodeJoined, bench.receive(Ack(ping.seq_no)))
    assert of_type(OpenTcpPing, bench.run_for(2)) == []
