"""One TCP connection on a fake transport, so that every limit can be observed."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dnsserver import DnsConfig, DnsCounters, Responder, ServerLimits
from dnsserver.driver.tcp import BATCH_BYTES, BUFFER_BYTES, TcpConnection
from tests.dnsserver.driver.connections import FAR, UNTIMED, WEB, FakeTransport, Harness
from tests.dnsserver.fakes import decode, query
from tests.dnsserver.sockets import framed

LARGE = query("many.service.svcmesh", "SRV")


def run(scenario: Callable[[Harness], Awaitable[None]], limits: ServerLimits = UNTIMED) -> None:
    async def main() -> None:
        bench = Harness(limits)
        await scenario(bench)
        bench.lose()
        await bench.turns()

    asyncio.run(main())


def test_pipelined_queries_are_answered_in_one_write() -> None:
    async def scenario(bench: Harness) -> None:
        await bench.send(b"".join(framed(bytes((0, number)) + WEB[2:]) for number in range(20)))
        assert len(bench.wire.writes) == 1
        assert [response[1] for response in bench.wire.responses] == list(range(20))

    run(scenario)


def test_batch_limit_yields_to_the_event_loop() -> None:
    async def scenario(bench: Harness) -> None:
        room = bench.connection.get_buffer(-1)
        room[: 7 * len(framed(WEB))] = framed(WEB) * 7
        bench.connection.buffer_updated(7 * len(framed(WEB)))
        counts = []
        while len(bench.wire.responses) < 7:
            counts.append(len(bench.wire.responses))
            assert not bench.wire.reads
            await asyncio.sleep(0)
        assert counts == [3, 6]
        assert bench.wire.reads

    run(scenario, replace(UNTIMED, batch_queries=3))


def test_a_batch_of_large_answers_ends_early() -> None:
    async def scenario(bench: Harness) -> None:
        await bench.send(framed(LARGE) * 100)
        await bench.turns()
        responses = bench.wire.responses
        assert len(responses) == 100
        assert max(map(len, bench.wire.writes)) < BATCH_BYTES + len(responses[0]) + 100

    run(scenario)


MESSAGES = st.one_of(
    st.just(WEB),
    st.just(b""),
    st.binary(max_size=40),
    st.integers(4090, 4110).map(lambda size: WEB.ljust(size, b"\0")),
    st.integers(8180, 8210).map(lambda size: WEB.ljust(size, b"\0")),
    st.just(WEB.ljust(65535, b"\0")),
)


@given(st.lists(MESSAGES, max_size=12), st.lists(st.integers(1, 5000), min_size=1, max_size=30))
@example([WEB.ljust(65535, b"\0"), WEB], [1, 2, 3, 4096])
@example([b"", b"", WEB], [1])
def test_responses_do_not_depend_on_segmentation(messages: list[bytes], cuts: list[int]) -> None:
    async def scenario(bench: Harness) -> None:
        alone = Responder(bench.directory, DnsConfig(), DnsCounters(), Random(1))
        expected = [alone.respond_tcp(message, 0.0) for message in messages]
        data, at, number = b"".join(map(framed, messages)), 0, 0
        # Use a minimum chunk size, so that there are at most about 1,000 chunks.
        least = len(data) // 1000
        while at < len(data):
            piece = data[at : at + max(least, cuts[number % len(cuts)])]
            assert await bench.send(piece) == len(piece)
            at, number = at + len(piece), number + 1
        await bench.turns()
        assert bench.wire.responses == [one for one in expected if one is not None]
        assert bench.wire.reads
        assert bench.counters.tcp_queries == len(messages)

    run(scenario)


@given(st.binary(max_size=3000))
def test_garbage_causes_only_error_responses(data: bytes) -> None:
    async def scenario(bench: Harness) -> None:
        await bench.send(data)
        await bench.turns()
        assert all(len(response) >= 12 for response in bench.wire.responses)
        assert bench.wire.ends == []

    run(scenario)


@pytest.mark.slow
def test_reading_pauses_while_client_does_not_read() -> None:
    async def scenario(bench: Harness) -> None:
        assert bench.wire.high == BATCH_BYTES
        bench.connection.pause_writing()
        sent = await bench.send(framed(WEB) * 5000)
        assert sent <= BUFFER_BYTES
        assert not bench.wire.writes
        bench.connection.resume_writing()
        await bench.send((framed(WEB) * 5000)[sent:])
        await bench.turns()
        assert len(bench.wire.responses) == 5000

    run(scenario)


def test_deferred_queries_are_bounded_and_do_not_block_others() -> None:
    async def scenario(bench: Harness) -> None:
        event = bench.hold_answers()
        await bench.send(framed(FAR) + framed(WEB) + framed(FAR))
        # RFC 7766 section 6.2.1.1: the one that could be answered is not held up.
        assert [decode(one).question for one in bench.wire.responses] == [decode(WEB).question]
        sent = await bench.send(framed(FAR) * 400)
        assert sent <= BUFFER_BYTES + 5 * len(framed(FAR))
        assert not bench.wire.reads
        event.set()
        await bench.send((framed(FAR) * 400)[sent:])
        for _ in range(2000):
            await asyncio.sleep(0)
        assert len(bench.wire.responses) == 403
        assert bench.wire.reads

    run(scenario, replace(UNTIMED, tcp_pending_max=5))


def test_deferred_response_is_sent_after_client_eof() -> None:
    async def scenario(bench: Harness) -> None:
        event = bench.hold_answers()
        await bench.send(framed(FAR))
        assert bench.connection.eof_received()
        await bench.turns()
        assert bench.wire.ends == []
        event.set()
        await bench.turns()
        assert len(bench.wire.responses) == 1
        assert bench.wire.ends == ["closed"]
        assert not bench.counters.dropped

    run(scenario)


def test_eof_in_mid_message_is_counted_after_earlier_responses() -> None:
    async def scenario(bench: Harness) -> None:
        await bench.send(framed(WEB) + framed(WEB)[:20])
        bench.connection.eof_received()
        assert len(bench.wire.responses) == 1
        assert bench.wire.ends == ["closed"]
        assert bench.counters.dropped == {"tcp_reset": 1}

    run(scenario)


def test_deferred_queries_are_canceled_when_connection_is_lost() -> None:
    async def scenario(bench: Harness) -> None:
        event = bench.hold_answers()
        await bench.send(framed(FAR))
        bench.wire.abort()
        bench.connection.connection_lost(ConnectionResetError())
        event.set()
        await bench.turns()
        assert not bench.wire.writes
        assert bench.counters.dropped == {"tcp_reset": 1}
        assert bench.counters.tcp_connections == 0

    run(scenario)


@pytest.mark.parametrize("is_writable", [True, False])
def test_connection_with_deferred_query_is_idle_only_if_not_reading(is_writable: bool) -> None:
    async def scenario(bench: Harness) -> None:
        bench.hold_answers()
        await bench.send(framed(FAR))
        if not is_writable:
            bench.connection.pause_writing()
        for _ in range(20 if is_writable else 10_000):
            await asyncio.sleep(0.001)
            if bench.wire.ends:
                break
        assert bench.wire.ends == ([] if is_writable else ["aborted"])

    run(scenario, replace(UNTIMED, tcp_idle_timeout_s=0.001))


def test_connection_over_the_limit_replaces_the_longest_idle() -> None:
    async def scenario(bench: Harness) -> None:
        wires = [bench.wire, *(FakeTransport() for _ in range(3))]
        for wire in wires[1:]:
            # Let the event loop's clock advance.
            await asyncio.sleep(0.002)
            TcpConnection(bench.listener).connection_made(wire)
        assert [wire.ends for wire in wires] == [["aborted"], ["aborted"], [], []]
        assert bench.counters.tcp_connections == 2
        assert bench.counters.dropped == {"tcp_limit": 2}

    run(scenario, replace(UNTIMED, tcp_connections_max=2))


def test_connection_over_the_limit_is_aborted_if_all_others_are_busy() -> None:
    async def scenario(bench: Harness) -> None:
        bench.hold_answers()
        await bench.send(framed(FAR))
        wire = FakeTransport()
        TcpConnection(bench.listener).connection_made(wire)
        assert (bench.wire.ends, wire.ends) == ([], ["aborted"])
        assert bench.counters.tcp_connections == 1
        assert bench.counters.dropped == {"tcp_limit": 1}

    run(scenario, replace(UNTIMED, tcp_connections_max=1))
