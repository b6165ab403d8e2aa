"""The retries, hedging and detours of a cross-datacenter read, with scripted responses."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from svcmesh.cluster.wan.calls.rpc import (
    LINK_VALID_S,
    SLOW_FORWARD_ROUND_TRIPS,
    SLOW_FORWARD_S,
    SLOW_ROUND_TRIPS,
    SLOW_S,
    STARTUP_S,
)
from svcmesh.cluster.wan.errors import (
    LocalServersError,
    NoPathError,
    NoServersError,
    UnreachableError,
)
from svcmesh.cluster.wan.messages import Link
from svcmesh.cluster.wan.pings.keepalive import PING_S, RETRY_S
from svcmesh.cluster.wan.server_failures import HOLD_S
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.net.rpc import ErrorCode, RpcClosedError, RpcError, RpcRefusedError, RpcTimeoutError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.support.builders import new_datacenter_rpc
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.wan.scripted_servers import ScriptedPool
from tests.svcmesh.cluster.wan.virtual_datacenters import now
from tests.svcmesh.net.rpc.wire import raw

CLOSED, REFUSED, TIMEOUT = RpcClosedError(), RpcRefusedError("refused"), RpcTimeoutError()
DECLINED, NO_LEADER = RpcError(ErrorCode.MINORITY, ""), RpcError(ErrorCode.NO_LEADER, "")
UNREACHABLE, OVERLOADED = RpcError(ErrorCode.UNREACHABLE, ""), RpcError(ErrorCode.OVERLOADED, "")
HUNG = (1000, TIMEOUT)
DISTANCE_S = 0.125


def server_with(pool, remote="xyz", failed="", **options):
    """Return the client of a server in dc1, for which dc2 has the servers `remote`."""
    servers = [
        SimpleNamespace(address=(name, 8300), distance_s=DISTANCE_S, is_alive=name not in failed)
        for name in remote
    ]
    known = {"dc1": servers, "dc2": servers}
    topology = SimpleNamespace(
        datacenters=known.keys, servers=lambda name: known.get(name, []), knows_datacenters=True
    )
    return new_datacenter_rpc(
        pool, datacenter="DC1", node_name="s", own_servers=tuple, topology=topology, **options
    )


def client_with(pool, alive=3, lost=0):
    """Return the client of a client agent, whose local servers are all on the host `a`."""
    servers = [("a", port) for port in range(3)]
    return new_datacenter_rpc(
        pool,
        datacenter="dc1",
        node_name="c",
        own_servers=lambda: servers[:alive],
        lost_servers=lambda: servers[:lost],
    )


async def read(agent, datacenter="DC2", *, timeout_s=60, waits_s=0):
    """Return the result of a read, or the type of its error."""
    try:
        return await agent.call(datacenter, raw("read"), timeout_s=timeout_s, waits_s=waits_s)
    except SvcmeshError as error:
        return type(error)


@in_virtual_time
@pytest.mark.parametrize(
    ("error", "outcome", "asked"),
    [
        (REFUSED, "z", "xyz z"),
        (CLOSED, UnreachableError, "xy z"),
        (UNREACHABLE, UnreachableError, "xy z"),
        (TIMEOUT, UnreachableError, "xy xy"),
        (NO_LEADER, RpcError, "xy xy"),
        (DECLINED, "z", "xyz xyz"),
        (RpcError(ErrorCode.DENIED, ""), RpcError, "x x"),
        (DecodeError("read"), DecodeError, "x x"),
    ],
)
async def test_remote_error_decides_which_servers_this_read_and_the_next_one_use(
    error, outcome, asked
):
    agent = server_with(pool := ScriptedPool(x=[error], y=[error]))
    assert await read(agent) == outcome
    await read(agent)
    assert "".join(one.host for one in pool.calls) == asked.replace(" ", "")


@in_virtual_time
@pytest.mark.parametrize(
    ("response", "count"), [(UNREACHABLE, 3), (OVERLOADED, 2), (TIMEOUT, 2), (NO_LEADER, 1)]
)
async def test_error_of_a_local_server_does_not_mark_it_as_down(response, count):
    agent = client_with(pool := ScriptedPool(a=[response]))
    await read(agent)
    assert (len(pool.calls), agent.counters["servers_skipped"]) == (count, 0)


@in_virtual_time
@pytest.mark.parametrize(
    ("datacenter", "error"), [("Dc1", NoPathError), ("dc3", NoPathError), ("Dc2", UnreachableError)]
)
async def test_known_datacenter_without_servers_is_unreachable_and_has_no_link(datacenter, error):
    agent = server_with(ScriptedPool(), remote="")
    assert await read(agent, datacenter) is error
    assert (agent.round_trip_s(datacenter), agent.link(datacenter)) == (0, Link())


@in_virtual_time
@pytest.mark.parametrize(("timeout_s", "ends_at"), [(60, HOLD_S), (4 * RETRY_S, 3 * RETRY_S)])
async def test_sole_server_is_retried_briefly_and_never_past_the_deadline(timeout_s, ends_at):
    agent = server_with(ScriptedPool(x=[REFUSED]), "x")
    assert (await read(agent, timeout_s=timeout_s), now()) == (UnreachableError, ends_at)


@in_virtual_time
@pytest.mark.parametrize("timeout_s", [STARTUP_S / 2, 60])
async def test_starting_agent_waits_briefly_for_a_server(timeout_s):
    agent = client_with(ScriptedPool(), alive=0)
    agent.note_startup()
    assert await read(agent, timeout_s=timeout_s) is NoServersError
    assert 0 < min(STARTUP_S, timeout_s) - now() < 0.2


@in_virtual_time
@pytest.mark.parametrize(
    ("response", "outcome", "count"),
    [("done", "done", 2), (REFUSED, NoServersError, 1), (UNREACHABLE, UnreachableError, 2)],
)
async def test_lost_local_server_is_tried_until_it_does_not_respond(response, outcome, count):
    agent = client_with(pool := ScriptedPool(a=[response]), alive=0, lost=1)
    assert (await read(agent), await read(agent), len(pool.calls)) == (outcome, outcome, count)


@in_virtual_time
@pytest.mark.parametrize(
    ("direct", "detour", "is_wan_disabled", "outcome"),
    [
        ("direct", "detour", False, "direct"),
        (TIMEOUT, "detour", False, "detour"),
        ((60, TIMEOUT), "detour", False, UnreachableError),
        (TIMEOUT, RpcError(ErrorCode.NO_PATH, ""), False, UnreachableError),
        ("direct", "detour", True, "detour"),
    ],
)
async def test_server_without_a_path_reads_through_another_one_if_time_remains(
    direct, detour, is_wan_disabled, outcome
):
    pool = ScriptedPool(x=[direct], a=[detour])
    agent = server_with(pool, "x", detour=client_with(pool), is_wan_disabled=is_wan_disabled)
    assert await read(agent) == outcome


@in_virtual_time
@pytest.mark.parametrize(
    ("waits_s", "response", "outcome"),
    [
        (50, (2 * PING_S, CLOSED), "done"),
        (0, (2 * PING_S, CLOSED), UnreachableError),
        (50, (2 * PING_S, TIMEOUT), UnreachableError),
        (50, CLOSED, LocalServersError),
    ],
)
async def test_blocking_query_starts_over_whenever_a_responsive_server_stops(
    waits_s, response, outcome
):
    agent = client_with(ScriptedPool(a=[response, response, response, "done"]))
    pinging = asyncio.create_task(agent.run())
    assert await read(agent, waits_s=waits_s) == outcome
    pinging.cancel()


@in_virtual_time
@pytest.mark.parametrize("transfer_s", [0, 10])
async def test_read_is_hedged_once_its_link_is_quiet_and_the_slower_call_is_canceled(transfer_s):
    pool = ScriptedPool(x=[HUNG], link=[Link(9, 0)])
    pool.transferred_at = lambda *_: min(now(), transfer_s)
    assert await read(server_with(pool)) == "y"
    assert now() == transfer_s + SLOW_S + SLOW_ROUND_TRIPS * DISTANCE_S
    await asyncio.sleep(0)
    assert asyncio.all_tasks() == {asyncio.current_task()}


@in_virtual_time
async def test_client_hedges_later_if_its_server_reports_a_slow_link():
    assert await read(client_with(ScriptedPool(a=[HUNG, "done"], link=[Link(1)]))) == "done"
    assert now() == SLOW_FORWARD_S + SLOW_FORWARD_ROUND_TRIPS


@in_virtual_time
async def test_late_failure_of_one_server_does_not_cut_the_time_of_the_next():
    assert await read(server_with(ScriptedPool(x=[(2, REFUSED)], y=[(1, "y")]))) == "y"


@in_virtual_time
async def test_server_that_declined_is_asked_once_more_even_after_the_deadline():
    pool = ScriptedPool(x=[DECLINED], y=[(0.5, TIMEOUT)])
    assert await read(server_with(pool, "xy"), timeout_s=0.5) is RpcError
    assert [one.timeout_s for one in pool.calls] == [0.5, 0.5, SLOW_S]


@in_virtual_time
async def test_client_refreshes_a_round_trip_time_in_the_background_at_a_limited_rate():
    agent, reported = client_with(ScriptedPool(link=[TIMEOUT, Link(1), Link(2)])), []
    for wait_s in [1, LINK_VALID_S - 1] * 3:
        reported.append(agent.round_trip_s("DC2"))
        await asyncio.sleep(wait_s)
    assert reported == [0, 0, 0, 1, 1, 2]


@in_virtual_time
async def test_server_withholds_tokens_only_once_it_can_tell_which_are_local():
    agent = server_with(pool := ScriptedPool())
    TOKEN.set("secret")
    await read(agent)
    agent.withhold_tokens(AsyncMock(return_value=True))
    await read(agent)
    assert [one.token for one in pool.calls] == ["secret", ANONYMOUS]


@in_virtual_time
async def test_server_reports_a_link_as_busy_if_a_transfer_to_any_remote_server_advances():
    agent = server_with(pool := ScriptedPool())
    pool.transferred_at = lambda to, _: {"x": -9, "y": -2, "z": -5}[to[0]]
    assert (agent.round_trip_s("dc2"), agent.link("dc2")) == (DISTANCE_S, Link(DISTANCE_S, 2))


@in_virtual_time
@pytest.mark.parametrize(("near_idle_s", "far_idle_s"), [(0, 60), (60, 0)])
async def test_client_does_not_hedge_while_a_transfer_advances_on_either_hop(
    near_idle_s, far_idle_s
):
    pool = ScriptedPool(a=[(20, "first"), "second"], link=[Link(0, far_idle_s)])
    pool.transferred_at = lambda *_: now() - near_idle_s
    assert await read(client_with(pool)) == "first"


@in_virtual_time
async def test_failed_hedge_moves_on_to_the_next_server_at_once():
    assert await read(server_with(ScriptedPool(x=[HUNG], y=[REFUSED]))) == "z"
    assert now() == SLOW_S + SLOW_ROUND_TRIPS * DISTANCE_S


@in_virtual_time
@pytest.mark.parametrize(
    ("failed", "last", "outcome"),
    [
        ("yz", REFUSED, RpcError),
        ("y", REFUSED, UnreachableError),
        ("", REFUSED, UnreachableError),
        ("yz", "returned", "returned"),
    ],
)
async def test_refusal_is_the_result_only_if_the_others_are_both_failed_and_unresponsive(
    failed, last, outcome
):
    agent = server_with(ScriptedPool(x=[NO_LEADER], y=[REFUSED], z=[last]), failed=failed)
    await read(agent)
    assert await read(agent) == outcome
