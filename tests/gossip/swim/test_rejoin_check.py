"""A dead member that announces itself as alive must ack a ping before it is accepted."""

from gossip.serf.events import MemberJoined, MemberStatus
from gossip.swim.effects import OpenTcpPing, SendPacket
from gossip.types import MemberState, SeqNo
from gossip.wire.messages import Ack, Ping, PushPull
from tests.gossip.machines import Bench, address, alive, dead, messages, name, node, of_type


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
