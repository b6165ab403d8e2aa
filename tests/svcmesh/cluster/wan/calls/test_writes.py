"""A cross-datacenter write is applied at most once, and its error says whether it may have been."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from svcmesh.cluster.wan import messages
from svcmesh.cluster.wan.calls import idempotency
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.messages import Execute, Forward, Request, Write
from svcmesh.net.rpc import ErrorCode, OutcomeUnknownError, RpcError
from tests.svcmesh.cluster.wan.virtual_datacenters import SERVERS, Datacenters, address, now, run
from tests.svcmesh.net.rpc.wire import RawHandler, raw

from_both = pytest.mark.parametrize("agent", ["a", "client"])


async def assert_unknown(write: Awaitable[object]) -> None:
    with pytest.raises(OutcomeUnknownError, match="did not confirm the write, which may have happ"):
        await write


def failing(error: Exception) -> RawHandler:
    async def method(_: object, __: float) -> object:
        raise error

    return method


def hang_after_route(world: Datacenters) -> None:
    """Make the client agent's first server hang between providing a route and reading the write."""
    host = world.host(world.relay)
    assert host.methods is not None
    calls: Any = host.methods.calls
    route = calls[messages.GetRoute.METHOD]

    async def route_and_hang(body: object, timeout_s: float) -> object:
        answer = await route(body, timeout_s)
        host.is_hung, calls[messages.GetRoute.METHOD] = True, route
        return answer

    calls[messages.GetRoute.METHOD] = route_and_hang


async def wait_briefly(_: Datacenters) -> None:
    await asyncio.sleep(1)


async def let_the_record_expire(world: Datacenters) -> None:
    await asyncio.sleep(idempotency.REMEMBER_S + 2)
    await world.write("a", "other")


async def fill_the_history(world: Datacenters) -> None:
    for _ in range(20):
        await world.write("a", "other")


async def restart_the_remote_server(world: Datacenters) -> None:
    world.start("x")


async def stop_the_remote_server(world: Datacenters) -> None:
    world.host("x").kill()


@pytest.mark.parametrize(
    "meanwhile",
    [
        wait_briefly,
        let_the_record_expire,
        fill_the_history,
        restart_the_remote_server,
        stop_the_remote_server,
    ],
)
def test_copy_in_a_hung_local_server_is_never_applied(
    meanwhile: Callable[[Datacenters], Awaitable[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "REQUESTS_MAX", 8)

    async def scenario(world: Datacenters) -> None:
        hang_after_route(world)
        assert await world.write("client", 1) == "done"
        assert await world.write("client", 2) == "done"
        await meanwhile(world)
        await asyncio.sleep(3)
        world.host(world.relay).resume()
        await asyncio.sleep(20)
        assert world.agents[world.relay].counters["forwarded"] == 1
        assert [value for value in world.applied if value != "other"] == [1, 2]

    run(scenario)


@from_both
def test_write_to_a_hung_remote_server_is_not_sent_to_another(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        await asyncio.sleep(1)
        world.host("x").is_hung = True
        await assert_unknown(world.write(agent, 1))
        assert now() < 13
        assert await world.write(agent, 2) == "done"
        await asyncio.sleep(idempotency.REMEMBER_S)
        world.host("x").resume()
        await asyncio.sleep(1)
        assert world.applied == [2]

    run(scenario)


@from_both
@pytest.mark.parametrize("cut_after_s", [0.0, 0.005], ids=["request lost", "response lost"])
def test_write_survives_an_outage_of_six_seconds(agent: str, cut_after_s: float) -> None:
    async def scenario(world: Datacenters) -> None:
        await asyncio.sleep(1.9)
        write = asyncio.create_task(world.write(agent, 1))
        if cut_after_s:
            await asyncio.sleep(cut_after_s)
        world.cut_wan(6)
        assert await write == "done"
        await asyncio.sleep(20)
        assert world.applied == [1]
        assert sum(one.counters["settled"] for one in world.agents.values()) == 1

    run(scenario)


def test_voided_write_is_repeated_once_even_after_its_deadline() -> None:
    async def scenario(world: Datacenters) -> None:
        hang_after_route(world)
        assert await world.client.call("dc2", raw("write", 1), timeout_s=1, is_write=True) == "done"

    run(scenario)


def test_write_has_an_unknown_outcome_if_all_local_servers_are_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: Datacenters) -> None:
        async def lose_the_local_servers(_: object, __: float) -> None:
            monkeypatch.setitem(SERVERS, "dc1", "")
            world.host(world.relay).kill()

        world.methods["write"] = lose_the_local_servers
        await assert_unknown(world.write("client", 1))

    run(scenario)


@from_both
@pytest.mark.parametrize("event", [restart_the_remote_server, stop_the_remote_server])
def test_write_is_not_repeated_after_its_server_ended(
    agent: str, event: Callable[[Datacenters], Awaitable[None]]
) -> None:
    async def scenario(world: Datacenters) -> None:
        async def apply_and_end(body: object, _: float) -> None:
            world.applied.append(body)
            await event(world)

        world.methods["write"] = apply_and_end
        await assert_unknown(world.write(agent, 1))
        assert world.applied == [1]
        assert now() < 1

    run(scenario)


@from_both
def test_write_with_a_ticket_from_before_a_restart_is_sent_again(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        await asyncio.sleep(1.5)
        world.start("x")
        await asyncio.sleep(0.1)
        assert await world.write(agent, 1) == "done"
        assert world.applied == [1]
        assert world.agents["x"].counters["served"] == 2

    run(scenario)


@from_both
def test_write_that_no_server_is_ready_for_is_reported_as_unreachable(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        world.methods["write"] = failing(UnreachableError())
        with pytest.raises(UnreachableError):
            await world.write(agent, 1)

    run(scenario)


@from_both
def test_write_to_an_unknown_datacenter_raises_no_path(agent: str) -> None:
    async def scenario(world: Datacenters) -> None:
        with pytest.raises(NoPathError):
            await world.agents[agent].call("dc9", raw("write", 1), timeout_s=10, is_write=True)

    run(scenario)


@from_both
@pytest.mark.parametrize("error", [LookupError("a bug"), RpcError("too-large", "the response")])
def test_write_that_fails_after_it_started_has_an_unknown_outcome(
    agent: str, error: Exception
) -> None:
    async def scenario(world: Datacenters) -> None:
        world.methods["write"] = failing(error)
        await assert_unknown(world.write(agent, 1))
        assert [world.agents[name].counters["served"] for name in "xy"] == [1, 0]

    run(scenario)


def test_rejected_query_for_the_outcome_gives_an_unknown_outcome() -> None:
    async def scenario(world: Datacenters) -> None:
        overloaded = failing(RpcError(ErrorCode.OVERLOADED, "too many concurrent RPC calls"))
        world.start("x", outcome=overloaded)

        async def apply_and_disconnect(body: object, _: float) -> None:
            world.applied.append(body)
            world.pools["a"].drop(address("x"))

        world.methods["write"] = apply_and_disconnect
        await assert_unknown(world.write("a", 1))
        assert world.applied == [1]

    run(scenario)


def test_error_of_a_write_is_reported_after_a_lost_connection() -> None:
    async def scenario(world: Datacenters) -> None:
        async def disconnect_and_refuse(_: object, __: float) -> None:
            world.pools["a"].drop(address("x"))
            raise RpcError("refused", "not that")

        world.methods["write"] = disconnect_and_refuse
        with pytest.raises(RpcError, match="not that"):
            await world.write("a", 1)

    run(scenario)


def test_write_is_forwarded_only_to_a_server_of_its_datacenter() -> None:
    async def scenario(world: Datacenters) -> None:
        _, route = await world.client.writer.route("dc2", now() + 5)
        write = Write(Request("dc2", "write", 1, b"id", True, 0.0), route.ticket, address("b"))
        with pytest.raises(RpcError) as refused:
            await world.pools["client"].call(address("a"), write, timeout_s=5)
        assert refused.value.code == ErrorCode.VOID
        assert not world.pools["a"].is_connected(address("b"), "dc2")

    run(scenario)


@pytest.mark.parametrize(("server", "kind"), [("a", Forward), ("x", Forward), ("x", Execute)])
def test_write_without_a_ticket_is_refused(server: str, kind: type[Request]) -> None:
    async def scenario(world: Datacenters) -> None:
        write = kind("dc2", "write", 1, b"id", True, 0.0)
        with pytest.raises(RpcError, match="not applied, because it has no ticket"):
            await world.pools["client"].call(address(server), write, timeout_s=5)
        assert world.applied == []
        assert world.agents["a"].counters["forwarded"] == 0

    run(scenario)
