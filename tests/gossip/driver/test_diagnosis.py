"""Reachability tests and tracking of peers' encryption keys, on real sockets."""

import asyncio
import itertools
import socket
from dataclasses import replace

import pytest

from gossip import Address, MemberName, PoolConfig, StateError
from gossip.driver.diagnosis import PINGS
from gossip.driver.packets import ADDRESSES_MAX, SourceKeys
from tests.gossip.driver.pool import FAST, PATIENT, started
from tests.support.patience import until

B = MemberName("b")
OLD, NEW = b"o" * 16, b"n" * 32


@pytest.mark.parametrize("keys", [None, [OLD]])
async def test_healthy_member_passes_all_reachability_tests(keys: list[bytes] | None) -> None:
    settings = {"keys": keys, "config": PATIENT}
    async with started("a", **settings) as a, started("b", **settings) as b:
        await a.gossip.join([b.where])
        found = await a.gossip.diagnose(B)
        assert found.udp_rtt_s is not None
        assert 0 < found.udp_rtt_s < 1
        assert found.tcp_rtt_s is not None
        assert (found.udp_lost, found.tcp_error) == (0, "")
        assert found.datagram_bytes == FAST.swim.udp_buffer_bytes
        assert not any(key.startswith("dropped.") for key in b.gossip.counters)


async def test_stopped_member_fails_all_reachability_tests() -> None:
    async with started("a") as a, started("b") as b:
        await a.gossip.join([b.where])
        await b.gossip.close()
        found = await a.gossip.diagnose(B)
        assert (found.udp_rtt_s, found.udp_lost, found.datagram_bytes) == (None, PINGS, 0)
        assert found.tcp_rtt_s is None
        assert "refused" in found.tcp_error


async def test_member_without_udp_is_still_reachable_by_tcp() -> None:
    async with started("a") as a, started("b") as b:
        await a.gossip.join([b.where])
        # Replace only the UDP socket with one that never responds. TCP keeps working.
        b.gossip._packets.close()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
            silent.bind(b.gossip.address)
            found = await a.gossip.diagnose(B)
        assert found.udp_rtt_s is None
        assert found.tcp_rtt_s is not None


@pytest.mark.parametrize(("lost_count", "datagram_bytes"), [(1, 1400), (1000, 1200)])
async def test_only_repeated_loss_shows_a_size_limit(lost_count, datagram_bytes, monkeypatch):
    def send(to, bodies, **options):
        if len(bodies[0]) < 1300 or next(large_count) >= lost_count:
            really_send(to, bodies, **options)

    async with started("a") as a, started("b") as b:
        await a.gossip.join([b.where])
        large_count, really_send = itertools.count(), a.gossip._packets.send
        monkeypatch.setattr(a.gossip._packets, "send", send)
        assert (await a.gossip.diagnose(B)).datagram_bytes == datagram_bytes


async def test_diagnosing_an_unknown_member_raises() -> None:
    async with started("a") as a:
        with pytest.raises(StateError):
            await a.gossip.diagnose(B)


async def test_seal_key_returns_the_key_a_member_sends_with() -> None:
    lenient = replace(FAST, pool=PoolConfig(verify_incoming=False))
    silent = replace(FAST, pool=PoolConfig(verify_incoming=False, verify_outgoing=False))
    for config, keys, expected in (
        (lenient, [NEW, OLD], NEW),
        (lenient, [OLD, NEW], OLD),
        (silent, [OLD, NEW], None),
    ):
        async with (
            started("a", keys=[NEW, OLD], config=lenient) as a,
            started("b", keys=keys, config=config) as b,
        ):
            await a.gossip.join([b.where])
            found = await a.gossip.diagnose(B)
            assert found.udp_rtt_s is not None
            assert a.gossip.seal_key(found.address) == expected


def test_source_keys_are_bounded_and_follow_the_last_packet() -> None:
    source_keys = SourceKeys()
    first = Address("10.0.0.1", 1)
    source_keys.record(first, None)
    source_keys.record(first, OLD)
    assert source_keys.key(first) == OLD
    for number in range(ADDRESSES_MAX):
        source_keys.record(Address("10.0.0.2", number), None)
    assert source_keys.key(first) is None


async def test_concurrent_diagnoses_do_not_affect_membership() -> None:
    async with started("a") as a, started("b") as b:
        await a.gossip.join([b.where])
        await asyncio.gather(*(a.gossip.diagnose(B) for _ in range(5)))
        await until(lambda: a.statuses() == b.statuses())
