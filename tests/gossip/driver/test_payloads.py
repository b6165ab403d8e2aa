"""The transport and the limits of direct messages, on in-memory sockets."""

import asyncio

import pytest

from gossip import Address, GossipConfig, SwimConfig, UserPayloadReceived
from gossip.driver import payloads
from gossip.wire.messages import Ack, UserMessage, UserRequest
from tests.gossip.driver.network import CLIENT, drops, encoded, on_network, settle

SILENT = Address("127.0.0.50", 7946)
LARGE = b"\x80" * 2000


def received(member):
    return [event.payload for event in member.of(UserPayloadReceived)]


async def admitted(member, count):
    """Send `count` large payloads to a silent host, and return how many got a connection."""
    before = member.gossip.counters["streams_out"]
    for _ in range(count):
        member.gossip.send_payload(SILENT, LARGE)
    await asyncio.sleep(0)
    return member.gossip.counters["streams_out"] - before


@on_network
@pytest.mark.parametrize(("buffer_bytes", "limit"), [(1400, 1232), (600, 600)])
async def test_payload_goes_by_udp_only_if_it_fits_in_a_datagram(network, buffer_bytes, limit):
    a, b = await network.pool("ab", GossipConfig(swim=SwimConfig(udp_buffer_bytes=buffer_bytes)))
    network.datagrams.clear()
    for size in (limit - 1, limit):
        a.gossip.send_payload("b", b"\x80" * size)
    assert [*map(len, network.datagrams)] == [limit]
    await settle()
    assert sorted(map(len, received(b))) == [limit - 1, limit]


@on_network
@pytest.mark.parametrize("by_stream", [False, True])
async def test_payload_must_not_be_empty_reserved_or_too_large(network, monkeypatch, by_stream):
    monkeypatch.setattr(payloads, "USER_MESSAGE_BYTES_MAX", len(LARGE))
    a, b = await network.pool("ab")
    for invalid in (b"", b"\x7f", LARGE + b"x"):
        with pytest.raises(ValueError, match=r"^payload: "):
            a.gossip.send_payload("b", invalid, by_stream=by_stream)
    a.gossip.send_payload("b", LARGE, by_stream=by_stream)
    await settle()
    assert (received(b), drops(a)) == ([LARGE], {})
    assert bool(b.of(UserPayloadReceived)[0].reply) == by_stream


@on_network
@pytest.mark.parametrize(("limit", "value"), [("IN_FLIGHT_MAX", 6), ("BYTES_IN_FLIGHT_MAX", 12000)])
async def test_payloads_in_flight_are_limited_until_they_fail(network, monkeypatch, limit, value):
    monkeypatch.setattr(payloads, limit, value)
    a = await network.start()
    assert await admitted(a, 7) == 6
    await asyncio.sleep(11)
    assert drops(a) == {"payloads-in-flight": 1, "payload-undelivered": 6}
    assert await admitted(a, 7) == 6


@on_network
async def test_host_gets_few_connections_once_its_oldest_one_has_stalled(network):
    a = await network.start()
    await admitted(a, 1)
    await asyncio.sleep(payloads.STALLED_S)
    assert await admitted(a, 9) == payloads.STALLED_IN_FLIGHT_MAX - 1


@on_network
@pytest.mark.parametrize(
    ("reply", "count"),
    [
        ([], 0),
        ([Ack(1, b"\0\0\0\1\x80")], 0),
        ([UserMessage(b"\0\0\0\1\x80" * payloads.REPLIES_MAX)], payloads.REPLIES_MAX),
        ([UserMessage(b"\0\0\0\1\x80" * (payloads.REPLIES_MAX + 1))], 0),
    ],
)
async def test_request_without_a_valid_reply_is_counted_as_undelivered(network, reply, count):
    a = await network.start()
    network.answer(CLIENT, *map(encoded, reply))
    a.gossip.send_payload(CLIENT, b"\x80", by_stream=True)
    await asyncio.sleep(11)
    assert (len(received(a)), drops(a)) == (count, {} if count else {"payload-undelivered": 1})


@on_network
@pytest.mark.parametrize(("payload", "dropped"), [(b"\x80", {}), (b"\5", {"payload-reserved": 1})])
async def test_unanswered_request_is_closed_without_a_reply(network, payload, dropped):
    a = await network.start()
    stream = network.connect(a, encoded(UserRequest(payload)))
    await settle()
    assert ([*stream.peer.inbox], drops(a)) == ([b""], dropped)


@on_network
async def test_nothing_is_sent_to_a_member_that_is_unknown_or_has_left_or_after_closing(network):
    a, b = await network.pool("ab")
    await b.gossip.leave()
    a.gossip.send_payload("b", LARGE)
    a.gossip.send_payload("c", LARGE)
    await a.gossip.close()
    a.gossip.send_payload(b.gossip.address, LARGE)
    await settle()
    assert (received(b), drops(a)) == ([], {"payload-for-nobody": 2})
