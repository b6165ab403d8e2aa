"""Hostile traffic: floods, slow streams, garbage and too many connections."""

import asyncio
import logging
import socket
import struct
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from gossip.config import PoolConfig
from gossip.driver import streams as streams_module
from gossip.driver.drops import LOG_INTERVAL_S, DropLog
from gossip.types import MemberName, SeqNo
from gossip.wire import Progress, StreamDecoder, StreamEncoder, encode_message
from gossip.wire.messages import Ack, ErrorReply, Ping, PushPull, StreamMessage, UserMessage
from tests.gossip.driver.pool import (
    FAST,
    UDP_PROBES,
    Witness,
    open_descriptors,
    started,
)
from tests.gossip.machines import node
from tests.gossip.wire.compressing import compressed
from tests.gossip.wire.vectors import PACKETS, VECTORS
from tests.support.patience import until
from tests.support.stalls import max_lines_per_iteration


def encoded(message: StreamMessage) -> bytes:
    encoder = StreamEncoder(PoolConfig(), None, new_nonce=lambda: bytes(12))
    return b"".join(encoder.encode(message, dialled=True))


async def talk(member: Witness, data: bytes, *, half_close: bool = True) -> bytes:
    """Send `data` on a new connection, and read until the member closes it."""
    reader, writer = await asyncio.open_connection(*member.gossip.address)
    try:
        writer.write(data)
        if half_close:
            writer.write_eof()
        return await reader.read()
    except ConnectionResetError:
        return b""
    finally:
        writer.close()


def reply_of(data: bytes) -> StreamMessage:
    decoder = StreamDecoder(PoolConfig(), None, dialled=True)
    decoder.feed(data)
    assert decoder.advance() is Progress.DONE
    return decoder.message


async def test_tcp_ping_is_acked_only_for_the_local_name() -> None:
    async with started("a") as a:
        answer = await talk(a, encoded(Ping(SeqNo(7), MemberName("a"))))
        silence = await talk(a, encoded(Ping(SeqNo(7), MemberName("b"))))

        assert reply_of(answer) == Ack(SeqNo(7))
        assert silence == b""


async def test_undecodable_layer_gets_an_error_reply_despite_unread_data() -> None:
    async with started("a") as a:
        answer = await talk(a, b"\x0a\xff\xff\xff\xff" + bytes(200_000))

        assert isinstance(reply_of(answer), ErrorReply)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x63", "unknown-type"),
        (b"\x06\xc1", "bad-body"),
        (b"\x06\x81\xa5Nodes\xff", "too-many-nodes"),
        (b"\x00\x81", "stream-cut"),
        (b"\xf4\x01x\x00\x80", "wrong-label"),
        (b"", "stream-unused"),
    ],
)
async def test_a_bad_stream_is_closed_without_an_answer_and_counted(
    data: bytes, reason: str
) -> None:
    async with started("a") as a:
        assert await talk(a, data) == b""
        assert a.gossip.counters[f"dropped.{reason}"] == 1


async def test_tcp_health_check_of_the_port_logs_no_warning(caplog) -> None:
    async with started("a") as a:
        await talk(a, b"")
        assert "dropped gossip messages" not in caplog.text
        await talk(a, b"\x00")
        assert "dropped gossip messages: stream-cut: 1" in caplog.text


@pytest.mark.parametrize(("data", "reason"), [(b"", "stream-unused"), (b"\x00", "stream-broken")])
async def test_reset_connection_is_a_health_check_only_if_it_sent_nothing(data, reason) -> None:
    async with started("a") as a:
        with socket.create_connection(a.gossip.address) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sock.sendall(data)
        await until(lambda: any(name.startswith("dropped.") for name in a.gossip.counters))
        assert a.gossip.counters.get(f"dropped.{reason}") == 1


async def test_a_silent_and_a_trickling_stream_are_closed_at_the_deadline() -> None:
    async with started("a") as a:

        async def trickle() -> None:
            reader, writer = await asyncio.open_connection(*a.gossip.address)
            writer.write(b"\x08\x81\xaaUserMsgLen\xcd\x27\x10")
            reading = asyncio.create_task(reader.read())
            while not reading.done():
                writer.write(b"x")
                await asyncio.wait([reading], timeout=0.05)
            await asyncio.gather(reading, return_exceptions=True)
            writer.close()

        await asyncio.gather(talk(a, b"", half_close=False), trickle())

        assert a.gossip.counters["dropped.stream-timeout"] == 2


async def test_connections_above_128_are_closed_and_the_member_keeps_working() -> None:
    async with started("a", config=UDP_PROBES) as a, started("b", config=UDP_PROBES) as b:
        held = [socket.create_connection(a.gossip.address) for _ in range(140)]
        await until(lambda: a.gossip.counters["dropped.too-many-streams"] == 12)
        for sock in held:
            sock.close()
        result = await b.gossip.join([a.where])

        assert a.gossip.counters["streams_in"] == 129
        assert result.contacted == 1


async def test_streams_share_a_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams_module, "HELD_BYTES_MAX", 1_000_000)
    message = encoded(UserMessage(b"\x80" * 700_000))
    async with started("a") as a:
        reader, writer = await asyncio.open_connection(*a.gossip.address)
        writer.write(message[:600_000])
        await until(lambda: a.gossip.counters["stream_bytes_in"] == 600_000)
        await talk(a, message)
        assert a.gossip.counters["dropped.stream-memory"] == 1
        writer.write(message[600_000:])
        assert await reader.read() == b""
        await until(lambda: a.events)
        # The rejected stream's memory has been released.
        await talk(a, message)
        assert a.gossip.counters["dropped.stream-memory"] == 1
        writer.close()


@pytest.mark.slow
def test_a_large_stream_does_not_stall_the_loop() -> None:
    async def main(watch: Callable[[], None]) -> None:
        async with started("a") as a:
            message = UserMessage(b"\x80" + Random(1).randbytes(50_000))
            encoder = StreamEncoder(PoolConfig(), None, new_nonce=lambda: b"")
            data = compressed(b"".join(encoder.encode(message, dialled=True)))
            watch()
            await talk(a, data)
            assert len(a.events) > 0

    assert max_lines_per_iteration(main) < 200_000  # decoding in one step would take a million


@pytest.mark.slow
def test_large_member_list_is_decoded_for_admission_in_several_steps():
    request = encoded(PushPull(True, tuple(node(number, 77) for number in range(6000))))

    async def main(watch):
        config = replace(FAST, swim=replace(FAST.swim, tcp_timeout_s=60.0))
        async with started("a", config=config, admit=lambda members: str(len(members))) as a:
            watch()
            assert reply_of(await talk(a, request)) == ErrorReply("6000")

    assert max_lines_per_iteration(main) < 100_000  # one step would take over 250,000


async def test_member_can_still_join_after_garbage_on_both_ports() -> None:
    rng = Random(7)

    def mutated() -> bytes:
        data = bytearray(rng.choice(VECTORS).data[:1400])
        for _ in range(rng.randint(1, 4)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        return bytes(data[: rng.randint(1, len(data))])

    descriptors = open_descriptors()
    async with started("a") as a, started("b") as b:
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        for sent in range(1, 3001):
            sock.sendto(mutated(), a.gossip.address)
            if sent % 50 == 0:
                # A full socket buffer would discard the next datagrams.
                await until(lambda sent=sent: a.gossip.counters["packets_in"] >= sent)
        sock.close()
        for _ in range(50):
            await talk(a, mutated())
        await b.gossip.join([a.where])
        await until(lambda: b.statuses().get("a") is not None and "b" in a.statuses())

        assert sum(n for key, n in a.gossip.counters.items() if key[:8] == "dropped.") > 500
    assert open_descriptors() == descriptors


async def test_real_packets_of_other_agents_do_no_harm() -> None:
    async with started("a") as a:
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        for vector in PACKETS:
            sock.sendto(vector.data, a.gossip.address)
        sock.sendto(encode_message(Ping(SeqNo(1), MemberName("a"))), a.gossip.address)
        sock.setblocking(False)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(60):
            # Corrections of stale messages arrive before the ack.
            while (await loop.sock_recv(sock, 2000))[0] not in (2, 7):
                pass
        sock.close()


def test_a_flood_of_drops_writes_one_line_per_interval(caplog: pytest.LogCaptureFixture) -> None:
    counters: Counter[str] = Counter()
    drops = DropLog(counters)
    with caplog.at_level(logging.DEBUG):
        for index in range(100_000):
            drops.record(
                "bad-body",
                now=index * 2.5 * LOG_INTERVAL_S / 100_000,
                source="x",
                detail="\n\x1b[31m",
            )

    assert counters == {"dropped.bad-body": 100_000}
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 3
    assert "bad-body: 40000" in caplog.records[1].getMessage()
    assert all(record.getMessage().isprintable() for record in caplog.records)


@pytest.mark.parametrize("reason", ["payload-undelivered", "serf-late-answer"])
def test_ordinary_drop_is_counted_without_a_warning(reason, caplog) -> None:
    counters: Counter[str] = Counter()
    with caplog.at_level(logging.INFO):
        DropLog(counters).record(reason, now=1.0, source="x")
    assert (counters, caplog.records) == ({f"dropped.{reason}": 1}, [])
