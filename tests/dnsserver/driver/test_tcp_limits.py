"""The timers and the backpressure of one TCP connection, in virtual time."""

import asyncio
from dataclasses import replace

import pytest

from dnsserver import ServerLimits
from dnsserver.driver import tcp
from tests.dnsserver.driver.connections import FAR, UNTIMED, WEB, FakeTransport, Harness
from tests.dnsserver.sockets import framed
from tests.support.virtual import in_virtual_time


@in_virtual_time
@pytest.mark.parametrize(
    ("event", "closed_at"), [("fragment", 8), ("query", 13), ("read", 13), ("late response", 13)]
)
async def test_only_progress_restarts_the_idle_timeout(event, closed_at):
    bench = Harness(ServerLimits(tcp_idle_timeout_s=8))
    response = bench.hold_answers()
    await bench.send(framed(FAR if event == "late response" else WEB))
    await asyncio.sleep(5)
    response.set()
    if event == "read":
        bench.connection.resume_writing()
    await bench.send({"fragment": b"\0", "query": framed(WEB)}.get(event, b""))
    await asyncio.sleep(closed_at - 5.5)
    assert bench.wire.ends == []
    await asyncio.sleep(1)
    assert (bench.wire.ends, bench.counters.dropped) == (["aborted"], {"tcp_idle": 1})


@in_virtual_time
async def test_nothing_is_read_or_answered_while_the_client_does_not_read():
    bench = Harness(UNTIMED)
    assert bench.wire.high == tcp.BATCH_BYTES
    bench.connection.pause_writing()
    await bench.send(framed(WEB))
    await asyncio.sleep(1)
    assert (bench.wire.reads, len(bench.wire.responses)) == (False, 0)
    bench.connection.resume_writing()
    assert (bench.wire.reads, len(bench.wire.responses)) == (True, 1)


@in_virtual_time
@pytest.mark.parametrize(
    ("burst", "started", "reads"), [(1, 1, True), (2, 2, False), (3, 2, False)]
)
async def test_burst_of_deferred_queries_stops_at_the_limit(burst, started, reads):
    bench = Harness(replace(UNTIMED, tcp_pending_max=2))
    bench.hold_answers()
    await bench.send(framed(FAR) * burst)
    await asyncio.sleep(1)
    assert (bench.counters.tcp_queries, bench.wire.reads) == (started, reads)


@in_virtual_time
async def test_batch_ends_when_its_time_is_up_and_the_next_waits_for_the_event_loop():
    bench = Harness(replace(UNTIMED, batch_s=2))
    bench.directory.prepared_query = lambda *_: asyncio.get_running_loop().skip(1)
    await bench.send(framed(FAR) * 5)
    bench.connection.resume_writing()
    assert len(bench.wire.responses) == 2


@in_virtual_time
async def test_aborted_connection_gets_no_further_responses():
    bench = Harness(replace(UNTIMED, batch_queries=1))
    bench.hold_answers().set()
    await bench.send(framed(FAR) + framed(WEB))
    bench.connection.abort()
    await asyncio.sleep(1)
    assert bench.wire.writes == []


@in_virtual_time
async def test_idle_connection_is_replaced_even_if_the_clock_has_not_advanced():
    bench = Harness(ServerLimits(tcp_connections_max=1))
    await bench.send(framed(WEB))
    wire = FakeTransport()
    tcp.TcpConnection(bench.listener).connection_made(wire)
    assert (bench.wire.ends, wire.ends) == (["aborted"], [])


@in_virtual_time
async def test_lost_and_refused_connections_leave_no_task_or_timer():
    bench = Harness(ServerLimits(tcp_connections_max=1))
    bench.hold_answers()
    await bench.send(framed(FAR))
    refused = tcp.TcpConnection(bench.listener)
    refused.connection_made(FakeTransport())
    await asyncio.sleep(60)
    refused.connection_lost(None)
    bench.lose()
    await asyncio.sleep(60)
    assert (bench.listener.deferred.in_progress(), bench.counters.dropped) == ([], {"tcp_limit": 1})


@in_virtual_time
@pytest.mark.parametrize(
    ("received", "unsent_bytes", "at_first", "later"),
    [
        (b"", 0, True, False),
        (framed(WEB), 0, False, False),
        (framed(WEB), 1, True, True),
        (framed(FAR), 0, True, True),
        (b"\0", 0, True, True),
    ],
    ids=["new", "answered", "unsent", "deferred", "fragment"],
)
async def test_connection_delays_a_shutdown_while_in_use(received, unsent_bytes, at_first, later):
    bench = Harness(UNTIMED)
    bench.hold_answers()
    bench.wire.get_write_buffer_size = lambda: unsent_bytes
    await asyncio.sleep(0.01)
    await bench.send(received)
    assert [*map(bench.connection.is_in_use, (0.01, tcp.FIRST_QUERY_S))] == [at_first, later]
