"""Requests prefer a remote server that sees a majority of its datacenter's servers."""

import asyncio
from types import SimpleNamespace

import pytest

from gossip.serf.events import (
    MemberStatus,
)
from svcmesh.catalog.readiness import Doubt
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.wan.calls.declines import RECHECK_S, Declines
from svcmesh.cluster.wan.calls.read_order import ReadOrder
from svcmesh.cluster.wan.calls.rpc import SLOW_S
from svcmesh.cluster.wan.errors import doubt_error
from svcmesh.cluster.wan.messages import Request
from svcmesh.dns.remote_codec import FoundInstances, LookupService
from svcmesh.net.rpc import ErrorCode, RpcError
from tests.svcmesh.cluster.wan.virtual_datacenters import Datacenters, now, run


def serve_names(world: Datacenters, *, alone: str = "") -> list[str]:
    """Make x and y respond to lookups with their own name. Return the servers that have."""
    served: list[str] = []
    for name in "xy":

        async def handle(lookup: LookupService, _: float, name: str = name) -> FoundInstances:
            served.append(name)
            await asyncio.sleep(lookup.wait_s if name == "x" else 0)
            if name in alone:
                raise doubt_error(Doubt.ALONE)
            return FoundInstances(name, [])

        world.start(name, LookupService.handled_by(handle))
    return served


async def responder(world: Datacenters, agent: str = "a", wait_s: float = 0.0) -> str:
    lookup = LookupService("web", None, "", wait_s)
    found = await world.agents[agent].call("dc2", lookup, timeout_s=wait_s + 3, waits_s=wait_s)
    return found.version


@pytest.mark.parametrize("agent", ["a", "client"])
@pytest.mark.parametrize(("minority", "expected"), [("", "x"), ("x", "y"), ("xy", "x")])
def test_nearest_server_that_sees_a_majority_responds_or_else_any(
    agent: str, minority: str, expected: str
) -> None:
    async def scenario(world: Datacenters) -> None:
        served, began_at = serve_names(world), now()
        world.in_minority.update(minority)
        assert (await responder(world, agent), served) == (expected, [expected])
        assert now() - began_at < SLOW_S

    run(scenario)


def test_reads_do_not_wait_for_declines_while_all_servers_decline() -> None:
    async def scenario(world: Datacenters) -> None:
        served = serve_names(world)
        world.in_minority.update("xy")
        await responder(world)
        for pause_s in 0.5, 1, 30.5 * RECHECK_S:
            await asyncio.sleep(pause_s)
            declined = world.agents["y"].counters["declined"]
            assert await responder(world) == "x"
            assert world.agents["y"].counters["declined"] == declined
        assert declined <= 32
        assert served == ["x"] * 4

    run(scenario)


def test_reads_prefer_a_majority_again_once_a_server_has_one() -> None:
    async def scenario(world: Datacenters) -> None:
        served = serve_names(world)
        world.in_minority.update("xy")
        await responder(world)
        world.in_minority.remove("y")
        await asyncio.sleep(1.5 * RECHECK_S)
        assert await responder(world) == "y"
        await asyncio.sleep(10 * RECHECK_S)
        assert served == ["x", "y", "y"]

    run(scenario)


def test_server_that_returns_is_preferred_to_those_that_have_declined() -> None:
    async def scenario(world: Datacenters) -> None:
        declines = Declines(keepalive=None)
        declines.note(Request("DC2", "method", None, b"", False, 0.0), ["x", "y"])
        assert declines.do_all_decline("dc2", ["y", "x"])
        assert not declines.do_all_decline("dc2", ["x", "y", "z"])
        assert not declines.do_all_decline("dc3", ["x", "y"])
        await declines.close()

    run(scenario)


def test_rechecks_end_once_the_datacenter_is_retired() -> None:
    async def refuse(*_, **__) -> None:
        raise RpcError(ErrorCode.NO_PATH, "retired")

    async def scenario(world: Datacenters) -> None:
        declines = Declines(keepalive=SimpleNamespace(call=refuse))
        declines.note(Request("dc2", "method", None, b"", False, 0.0), ["x", "y"])
        await asyncio.sleep(1.5 * RECHECK_S)
        assert not declines.do_all_decline("dc2", ["x", "y"])

    run(scenario)


def test_blocking_query_is_not_answered_by_a_server_that_lost_its_majority_meanwhile() -> None:
    async def scenario(world: Datacenters) -> None:
        serve_names(world)
        asyncio.get_running_loop().call_later(5, world.in_minority.add, "x")
        assert await responder(world, wait_s=10) == "y"

    run(scenario)


@pytest.mark.parametrize("is_known", [False, True])
def test_silent_server_is_waited_for_only_until_it_is_known_to_have_failed(is_known: bool) -> None:
    async def scenario(world: Datacenters) -> None:
        serve_names(world)
        world.in_minority.add("x")
        world.start("y", call=lambda *_: asyncio.Event().wait())
        world.failed.update("y" * is_known)
        began_at = now()
        assert await responder(world) == "x"
        assert (now() - began_at < SLOW_S) is is_known

    run(scenario)


def test_server_that_is_alone_is_skipped_and_its_error_is_not_an_outage() -> None:
    async def scenario(world: Datacenters) -> None:
        world.in_minority.update("xy")
        serve_names(world, alone="x")
        assert await responder(world) == "y"
        serve_names(world, alone="xy")
        await asyncio.sleep(10)
        skipped = world.agents["a"].counters["servers_skipped"]
        with pytest.raises(RpcError, match="lost contact with all other agents"):
            await responder(world)
        assert world.agents["a"].counters["servers_skipped"] == skipped

    run(scenario)


@pytest.mark.parametrize("agent", ["a", "client"])
@pytest.mark.parametrize(
    ("minority", "failed", "served"),
    [("", "", [1, 0]), ("x", "", [0, 1]), ("xy", "", [0, 1]), ("x", "y", [1, 0])],
)
def test_write_is_applied_once_by_a_server_with_a_majority_or_else_any(
    agent, minority, failed, served
):
    async def scenario(world: Datacenters) -> None:
        world.in_minority.update(minority)
        world.failed.update(failed)
        assert await world.write(agent, 1) == "done"
        assert world.applied == [1]
        assert [world.agents[name].counters["served"] for name in "xy"] == served

    run(scenario)


def test_read_of_any_kind_skips_a_server_without_a_majority() -> None:
    async def scenario(world: Datacenters) -> None:
        world.in_minority.add("x")
        assert await world.read("a") == 1
        assert world.agents["y"].counters["served"] == 1

    run(scenario)


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ("", True),
        ("alive failed", True),
        ("failed failed", False),
        ("failed suspect", False),
        ("failed", False),
        ("left left", True),
        ("alive failed failed left", False),
    ],
)
def test_majority_is_of_the_servers_that_have_not_left(others: str, expected: bool) -> None:
    servers = [
        SimpleNamespace(name=state, status=MemberStatus(state.replace("suspect", "alive")))
        for state in ("alive", *others.split())
    ]
    gossip = SimpleNamespace(is_suspect=lambda name: name == "suspect")
    lan = SimpleNamespace(servers=servers, pool=SimpleNamespace(gossip=gossip))
    assert LanPool.sees_server_majority(lan) is expected


@pytest.mark.parametrize(
    ("servers", "expected"),
    [
        ("silent silent silent", "0? 1?"),
        ("refuses refuses silent silent silent", "0? 1? 2? 3?"),
        ("declines declines silent silent silent", "0? 1? 2? 3? 0 1"),
        ("declines silent failed", "0? 1? 0"),
        ("silent failed", "0 1"),
        ("no-path no-path silent failed", "0? 1? 2?"),
    ],
)
def test_order_of_attempts(servers: str, expected: str) -> None:
    """`?` marks an attempt that prefers a majority."""
    kinds = servers.split()
    failed = {to for to, kind in enumerate(kinds) if kind == "failed"}
    order = ReadOrder(range(len(kinds)), failed, all_decline=False)
    attempts = []
    while order.has_next:
        attempt = order.next()
        attempts.append(f"{attempt.to}{'?' * attempt.prefers_majority}")
        if kinds[attempt.to] == "refuses":
            order.note_unsent(attempt)
        elif kinds[attempt.to] == "no-path":
            order.note_no_path(attempt)
        elif kinds[attempt.to] == "declines" and attempt.prefers_majority:
            order.note_declined(attempt)
    assert " ".join(attempts) == expected
