"""Which servers are pinged, what their responses mean, and which token a call carries."""

import asyncio
from collections import Counter
from math import inf
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from svcmesh.cluster.wan.messages import SECONDS_MAX, Link
from svcmesh.cluster.wan.pings.keepalive import (
    GRACE_ROUND_TRIPS,
    IN_USE_S,
    PING_DOWN_S,
    PING_S,
    ROUND_TRIP_S_MAX,
    TICKET_REUSE_S,
    UNMEASURED_S,
    WATCHED_MAX,
    KeepaliveMonitor,
)
from svcmesh.cluster.wan.server_failures import DOWN_S, ServerAddress
from svcmesh.net.rpc import RpcClosedError, RpcTimeoutError
from svcmesh.net.rpc.progress import TRANSFER_S_MAX
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.wan.scripted_servers import LOCAL, REMOTE, ScriptedPool


def monitor_of(pool, *, nearest=(), distance_s=inf):
    remote = {"dc2": nearest} if nearest else {}
    router = SimpleNamespace(remote_servers=lambda: remote, distance_s=lambda _: distance_s)
    monitor = KeepaliveMonitor(pool, router, Counter(), None)
    monitor.task = asyncio.create_task(monitor.run())
    return monitor


@in_virtual_time
@pytest.mark.parametrize(
    ("to", "token", "sent"),
    [
        (REMOTE, "local", ANONYMOUS),
        (REMOTE, "global", "global"),
        (REMOTE, None, None),
        (REMOTE, ANONYMOUS, ANONYMOUS),
        (LOCAL, "local", "local"),
    ],
)
async def test_local_token_never_leaves_its_datacenter(to, token, sent):
    monitor = monitor_of(pool := ScriptedPool())
    monitor.is_local_token = AsyncMock(side_effect={"local": True, "global": False}.__getitem__)
    TOKEN.set(token)
    await monitor.call(to, "read", timeout_s=1)
    assert (pool.calls[0].token, TOKEN.get()) == (sent, token)


@in_virtual_time
@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize(
    ("gossip_s", "tcp_s", "round_trip_s"),
    [
        (inf, 0, UNMEASURED_S),
        (inf, 0.1, 0.1),
        (0.1, 0.2, 0.2),
        (0.2, 0.1, 0.2),
        (60, 0, ROUND_TRIP_S_MAX),
    ],
)
async def test_timeout_is_extended_by_the_longer_round_trip_estimate(
    gossip_s, tcp_s, round_trip_s, is_connected
):
    pool = ScriptedPool()
    pool.measured_s, pool.is_connected = tcp_s, lambda *_: is_connected
    monitor = monitor_of(pool, distance_s=gossip_s)
    for to, extra_s in (REMOTE, 0), (LOCAL, TRANSFER_S_MAX):
        await monitor.use(to, "read", timeout_s=1)
        assert pool.calls[-1].grace_s == GRACE_ROUND_TRIPS * round_trip_s + extra_s
    assert pool.connect.called is not is_connected


@in_virtual_time
async def test_link_reports_the_current_measurements_within_the_bounds_of_its_message():
    monitor = monitor_of(pool := ScriptedPool())
    assert monitor.link(REMOTE) == Link(UNMEASURED_S, SECONDS_MAX)
    pool.measured_s, pool.transferred_at = 0.2, lambda *_: -3
    assert monitor.link(REMOTE) == Link(0.2, 3)


@in_virtual_time
async def test_ticket_is_reused_until_it_is_old_or_its_server_has_failed():
    monitor = monitor_of(pool := ScriptedPool())
    for wait_s in 0, TICKET_REUSE_S - 1, 1:
        await asyncio.sleep(wait_s)
        await monitor.ticket(REMOTE)
    monitor.note_down(REMOTE)
    await monitor.ticket(REMOTE)
    assert pool.pings == [0, TICKET_REUSE_S, TICKET_REUSE_S]


@in_virtual_time
async def test_server_is_pinged_during_a_call_and_for_a_while_after_it():
    monitor = monitor_of(pool := ScriptedPool(x=[(2 * IN_USE_S, "done")]))
    await asyncio.sleep(1)
    await monitor.use(REMOTE, "read", timeout_s=inf)
    await asyncio.sleep(2 * IN_USE_S)
    assert pool.pings == list(range(1, int(3 * IN_USE_S), int(PING_S)))


@in_virtual_time
async def test_pings_are_limited_in_number_and_end_with_the_monitor():
    servers = [ServerAddress(("x", port), "dc2") for port in range(WATCHED_MAX + 1)]
    monitor = monitor_of(pool := ScriptedPool(ping=[(60, "ticket")]), nearest=servers)
    await asyncio.sleep(2 * PING_S)
    monitor.task.cancel()
    await asyncio.wait([monitor.task])
    assert (len(pool.pings), asyncio.all_tasks()) == (WATCHED_MAX, {asyncio.current_task()})


@in_virtual_time
@pytest.mark.parametrize(
    ("error", "arriving_bytes", "is_down", "is_dropped"),
    [
        (RpcTimeoutError(), 0, True, True),
        (RpcTimeoutError(), 10, False, False),
        (RpcClosedError(), 0, True, False),
    ],
)
async def test_server_is_down_from_a_failed_ping_to_a_successful_one(
    error, arriving_bytes, is_down, is_dropped
):
    pool = ScriptedPool(ping=[error, "ticket"])
    pool.received_bytes = lambda *_: 100 + arriving_bytes * len(pool.pings)
    monitor = monitor_of(pool, nearest=[REMOTE])
    await asyncio.sleep(0.1)
    assert (REMOTE in monitor.down([REMOTE]), pool.drop.called) == (is_down, is_dropped)
    assert not monitor.has_answered(REMOTE, since=-1)
    await asyncio.sleep(PING_S)
    assert not monitor.down([REMOTE])
    assert [monitor.has_answered(REMOTE, since=at) for at in (0, PING_S)] == [True, False]


@in_virtual_time
async def test_response_to_a_request_ends_a_failure():
    monitor = monitor_of(ScriptedPool())
    monitor.note_down(REMOTE)
    await monitor.use(REMOTE, "read", timeout_s=1)
    assert not monitor.down([REMOTE])


@in_virtual_time
async def test_pings_are_more_frequent_only_while_a_failure_is_recent():
    monitor_of(pool := ScriptedPool(), nearest=[REMOTE]).note_down(LOCAL)
    await asyncio.sleep(2 * DOWN_S)
    assert (pool.pings[1], pool.pings[-1] - pool.pings[-2]) == (PING_DOWN_S, PING_S / 2)


@in_virtual_time
async def test_two_servers_of_a_responsive_datacenter_are_pinged_in_turn():
    pool = ScriptedPool()
    pool.received_bytes = lambda *_: len(pool.pings)
    monitor_of(pool, nearest=[ServerAddress((host, 8300), "dc2") for host in "xyz"])
    await asyncio.sleep(4.5)
    assert pool.pings == [0, 0, 1, 2, 3, 4]


@in_virtual_time
@pytest.mark.parametrize(("down_count", "pinged_count"), [(1, 2), (2, 5)])
async def test_farther_servers_are_pinged_only_if_the_nearest_are_down(down_count, pinged_count):
    servers = [ServerAddress(("x", port), "dc2") for port in range(5)]
    monitor = monitor_of(pool := ScriptedPool(), nearest=servers)
    for to in servers[:down_count]:
        monitor.note_down(to)
    await asyncio.sleep(0.1)
    assert len(pool.pings) == pinged_count
