"""The size and order of the rumors in a datagram."""

import pytest

from gossip.swim.piggyback import PacketBuilder, user_rumor_bytes_max
from gossip.types import SeqNo
from gossip.wire.codec import encode_message
from gossip.wire.limits import COMPOUND_PARTS_MAX
from gossip.wire.messages import Ack
from tests.gossip.machines import address, alive, ping
from tests.gossip.swim.bench import SwimBench, speaking


def builder_of(bench, room_bytes):
    emit = bench.effects.append
    return PacketBuilder(bench.context, bench.user_rumors, room_bytes=room_bytes, emit=emit)


@pytest.mark.parametrize("is_urgent", [False, True])
@pytest.mark.parametrize("has_ack", [False, True])
@pytest.mark.parametrize(("room_bytes", "each"), [(30, 9), (100, 5), (100, 12), (9000, 150)])
def test_swim_and_user_rumors_fill_a_packet_within_its_limits(room_bytes, each, has_ack, is_urgent):
    bench = SwimBench(2)
    for _ in range(each):
        bench.context.rumors.queue(b"s" * 8)
        bench.user_rumors.queue(b"u" * 7, is_urgent=is_urgent)
    builder, ack = builder_of(bench, room_bytes), Ack(SeqNo(1))
    if has_ack:
        builder.send(address(1), ack)
    else:
        builder.send_rumors(bench.entry(1))
    head = [encode_message(ack)] * has_ack
    swim, user = [b"s" * 8] * each, [b"\x08" + b"u" * 7] * each
    fitting = (room_bytes - sum(2 + len(part) for part in head)) // 10
    rumors = (user + swim if is_urgent else swim + user)[:fitting]
    assert list(bench.effects[-1].parts) == (head + rumors)[:COMPOUND_PARTS_MAX]


@pytest.mark.parametrize(("excess", "is_sent"), [(0, True), (1, False)])
def test_largest_user_rumor_fills_a_packet_and_no_empty_packet_is_sent(excess, is_sent):
    bench = SwimBench(2)
    bench.effects.clear()
    bench.user_rumors.queue(bytes(user_rumor_bytes_max(100) + excess))
    builder_of(bench, 100).send_rumors(bench.entry(1))
    assert [2 + len(packet.parts[0]) for packet in bench.effects] == [100] * is_sent


@pytest.mark.parametrize(("pmax", "has_crc"), [(4, False), (5, True)])
def test_direct_message_has_a_checksum_only_if_the_recipient_supports_it(pmax, has_crc):
    bench = SwimBench()
    bench.receive(alive(1, vsn=speaking(pmax)))
    builder_of(bench, 100).send_exactly(bench.entry(1), ping(1))
    assert bench.effects[-1].crc is has_crc
