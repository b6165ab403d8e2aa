"""The batches, errors and counters of the UDP socket."""

import asyncio
from collections import Counter
from unittest.mock import Mock

import pytest

from gossip import Address, Keyring, PoolConfig
from gossip.driver import packets
from gossip.driver.drops import DropLog
from gossip.driver.packets import BATCH_DATAGRAMS_MAX, BATCH_S_MAX, PacketSocket, SourceKeys
from gossip.driver.sockets import AddressFamily
from gossip.wire import PacketCodec
from tests.gossip.driver.network import CLIENT, on_network, settle

KEY, MESSAGE = bytes(16), b"\x08\x80"
CODEC = PacketCodec(PoolConfig(), Keyring([KEY]), new_nonce=lambda: bytes(12))
PEER = Address("127.0.0.50", 7946)
DATAGRAM = (CODEC.encode([MESSAGE], crc=False), PEER)


class Bench:
    def __init__(self, network):
        self.sock, self.counters = network.listen(CLIENT)[1], Counter()
        self.receive, self.refused = Mock(), Mock()
        self.totals = []
        """The number of messages received by the end of each batch."""
        self.packets = PacketSocket(
            self.sock,
            AddressFamily(CLIENT.host),
            CODEC,
            receive=self.receive,
            refused=self.refused,
            finish_batch=lambda: self.totals.append(self.receive.call_count),
            counters=self.counters,
            drops=DropLog(self.counters),
        )


@on_network
@pytest.mark.parametrize(("cost_s", "count"), [(0, BATCH_DATAGRAMS_MAX), (0.4 * BATCH_S_MAX, 3)])
async def test_batch_is_limited_in_datagrams_and_in_time(network, cost_s, count):
    bench = Bench(network)
    bench.receive.side_effect = lambda *_: asyncio.get_running_loop().skip(cost_s)
    bench.sock.put(*[DATAGRAM] * (count + 2))
    await settle()
    assert bench.totals == [count, count + 2]


@on_network
async def test_error_of_an_earlier_send_loses_neither_datagrams_nor_refusals(network):
    bench = Bench(network)
    bench.sock.refusals.extend([PEER, None, PEER])
    bench.sock.put(OSError(), DATAGRAM, OSError())
    await settle()
    bench.refused.assert_called_once_with(PEER)
    assert bench.totals == [1]
    assert (bench.counters["receive_errors"], bench.counters["packets_refused"]) == (2, 2)


@on_network
@pytest.mark.parametrize(("callback", "datagrams"), [("receive", 2), ("refused", 0)])
async def test_socket_that_a_callback_closes_is_not_used_again(network, callback, datagrams):
    bench = Bench(network)
    getattr(bench, callback).side_effect = lambda *_: bench.packets.close()
    bench.sock.refusals.extend([PEER, CLIENT])
    bench.sock.put(*[DATAGRAM] * datagrams)
    await settle()
    bench.packets.send(PEER, [MESSAGE], crc=False)
    assert (bench.receive.call_count + bench.refused.call_count, network.datagrams) == (1, [])


@on_network
@pytest.mark.parametrize(
    ("to", "error", "expected"),
    [
        (PEER, None, {"packets_out": 1, "bytes_out": len(DATAGRAM[0])}),
        (PEER, BlockingIOError, {"send_errors.full": 1}),
        (PEER, PermissionError, {"send_errors.refused": 1}),
        (PEER._replace(port=0), None, {"send_errors.unreachable": 1}),
        (PEER._replace(host="::1"), None, {"send_errors.unreachable": 1}),
    ],
)
async def test_each_send_is_counted_by_its_result(network, to, error, expected):
    bench = Bench(network)
    bench.sock.sendto = Mock(side_effect=error)
    bench.packets.send(to, [MESSAGE], crc=False)
    assert bench.counters == expected


@on_network
async def test_invalid_datagram_is_counted_and_does_not_change_the_key_of_its_source(network):
    bench = Bench(network)
    bench.sock.put(DATAGRAM, (MESSAGE, PEER))
    await settle()
    assert bench.packets.source_keys.key(PEER) == KEY
    size = len(DATAGRAM[0] + MESSAGE)
    assert bench.counters == {"packets_in": 2, "bytes_in": size, "dropped.bad-encryption": 1}


def test_source_whose_key_changed_least_recently_is_evicted(monkeypatch):
    monkeypatch.setattr(packets, "ADDRESSES_MAX", 2)
    keys = SourceKeys()
    for source, key in ("a", None), ("b", KEY), ("a", KEY), ("b", KEY), ("c", KEY):
        keys.record(source, key)
    assert [*map(keys.key, "abc")] == [KEY, None, KEY]
