"""Cross-datacenter RPC over real sockets: routing, retries and errors."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.cluster.wan import messages, server_failures
from svcmesh.cluster.wan.calls import rpc
from svcmesh.cluster.wan.calls.serving import RemoteServing
from svcmesh.cluster.wan.errors import NoPathError, NoServersError, UnreachableError
from svcmesh.cluster.wan.pings import keepalive
from svcmesh.net.rpc import (
    Address,
    ErrorCode,
    OutcomeUnknownError,
    RpcError,
)
from tests.support.builders import new_datacenter_rpc, new_rpc_pool, new_rpc_server
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until
from tests.svcmesh.net.rpc.wire import RawHandler, RawMethods, raw

METHODS_WITH_BODIES = (
    messages.Forward.METHOD,
    messages.Execute.METHOD,
    messages.GetLink.METHOD,
    messages.GetRoute.METHOD,
    messages.Write.METHOD,
    messages.OutcomeQuery.METHOD,
)


@dataclass(frozen=True)
class Place:
    address: Address
    distance_s: float = 0.0
    is_alive: bool = True


class Map:
    """A fake topology shared by all agents."""

    knows_datacenters = True

    def __init__(self) -> None:
        self.addresses: dict[str, list[Address]] = {}

    def datacenters(self) -> Sequence[str]:
        return list(self.addresses)

    def servers(self, datacenter: str) -> Sequence[Place]:
        return [Place(address) for address in self.addresses.get(datacenter, ())]


class Server:
    """A server with only its cross-datacenter RPC components."""

    def __init__(self, name: str, datacenter: str, world: Map) -> None:
        self.name, self.pool = name, new_rpc_pool()
        self.asked: list[object] = []
        self.writes: list[object] = []
        self.hold = asyncio.Event()
        self.began = asyncio.Event()
        self.cancelled = 0
        self.pings = 0
        self.is_silent = False
        self.methods: dict[str, RawHandler] = {
            "name": self.say_name,
            "wait": self.wait,
            "write": self.write,
            "refuse": self.refuse,
            "left": self.left,
        }
        self.remote = new_datacenter_rpc(
            self.pool,
            datacenter=datacenter,
            node_name=name,
            own_servers=lambda: (),
            topology=world,
        )
        self.serving = RemoteServing(
            self.remote,
            RawMethods(self.methods),
            is_current=lambda: True,
            is_retired=lambda: False,
            awaits_clients=lambda _: False,
        )
        offered = self.serving.methods
        self._handle_ping = offered[messages.Ping.METHOD].handler
        offered = {**offered, **messages.Ping.handled_by(self.ping)}
        self.rpc = new_rpc_server(authorized_methods(offered, None))
        self.address: Address = ("", 0)

    async def start(self) -> None:
        self.address = await self.rpc.start(OWN_ADDRESS, 0)

    async def die(self) -> None:
        await self.rpc.close()

    async def ping(self, _: object, __: float) -> object:
        self.pings += 1
        if self.is_silent:
            await asyncio.Event().wait()
        return await self._handle_ping(None, 1.0)

    async def say_name(self, body: object, _: float) -> object:
        self.asked.append(body)
        return self.name

    async def left(self, _: object, left_s: float) -> object:
        return left_s

    async def refuse(self, _: object, __: float) -> object:
        raise RpcError("refused", "not that")

    async def wait(self, body: object, _: float) -> object:
        self.began.set()
        try:
            await self.hold.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return self.name

    async def write(self, body: object, _: float) -> object:
        self.began.set()
        await self.hold.wait()
        self.writes.append(body)
        return [self.name, body]


class World:
    """dc1 and dc2 of two servers each, and a client of dc1."""

    def __init__(self) -> None:
        self.map = Map()
        self.servers = {
            name: Server(name, datacenter, self.map)
            for name, datacenter in (("a", "dc1"), ("b", "dc1"), ("x", "dc2"), ("y", "dc2"))
        }
        self.pool = new_rpc_pool()
        self.client = new_datacenter_rpc(
            self.pool, datacenter="dc1", node_name="c", own_servers=self.own_servers
        )
        self.is_reachable = True

    def own_servers(self) -> Sequence[Address]:
        return self.map.addresses["dc1"]

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    def first_of_own(self) -> Server:
        """Return the local server that forwarded the client's request."""
        return next(s for s in self.servers.values() if s.remote.counters["forwarded"])

    async def start(self) -> None:
        for server in self.servers.values():
            await server.start()
        self.map.addresses = {
            "dc1": [self["a"].address, self["b"].address],
            "dc2": [self["x"].address, self["y"].address],
        }


def run(scenario: Callable[[World], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        world = World()
        async with asyncio.timeout(60), AsyncExitStack() as opened:
            for server in world.servers.values():
                opened.push_async_callback(server.pool.close)
                opened.push_async_callback(server.rpc.close)
                opened.push_async_callback(server.serving.close)
            opened.push_async_callback(world.pool.close)
            await world.start()
            await scenario(world)

    asyncio.run(main())


def test_server_calls_the_nearest_remote_server() -> None:
    async def scenario(world: World) -> None:
        assert await world["a"].remote.call("DC2", raw("name"), timeout_s=5.0) == "x"

    run(scenario)


def test_client_request_is_forwarded_by_a_local_server() -> None:
    async def scenario(world: World) -> None:
        assert await world.client.call("dc2", raw("name"), timeout_s=5.0) == "x"
        assert world.first_of_own().remote.counters["forwarded"] == 1

    run(scenario)


def test_deadline_is_propagated_and_reduced() -> None:
    async def scenario(world: World) -> None:
        left_s = await world.client.call("dc2", raw("left"), timeout_s=5.0)
        assert 4.0 < left_s < 5.0

    run(scenario)


def test_long_deadline_still_covers_the_wait_time_after_forwarding() -> None:
    async def scenario(world: World) -> None:
        left_s = await world.client.call("dc2", raw("left"), timeout_s=610.0, waits_s=600.0)
        assert 600.0 < left_s < 610.0

    run(scenario)


def test_unknown_datacenter_raises_no_path() -> None:
    async def scenario(world: World) -> None:
        for caller in (world["a"].remote, world.client):
            with pytest.raises(NoPathError, match="No path to datacenter"):
                await caller.call("dc9", raw("name"), timeout_s=5.0)

    run(scenario)


def test_client_without_servers_raises_no_servers() -> None:
    async def scenario(world: World) -> None:
        world.map.addresses["dc1"] = []
        with pytest.raises(NoServersError, match="No known Consul servers"):
            await world.client.call("dc2", raw("name"), timeout_s=5.0)

    run(scenario)


def test_client_that_is_alone_reads_but_does_not_write_through_lost_servers() -> None:
    async def scenario(world: World) -> None:
        client = new_datacenter_rpc(
            world.pool,
            datacenter="dc1",
            node_name="c",
            own_servers=tuple,
            lost_servers=world.own_servers,
        )
        await world["a"].die()
        assert await client.call("dc2", raw("name"), timeout_s=5.0) == "x"
        with pytest.raises(NoServersError):
            await client.call("dc2", raw("write"), timeout_s=5.0, is_write=True)
        await world["b"].die()
        with pytest.raises(NoServersError):
            await client.call("dc2", raw("name"), timeout_s=5.0)
        # Servers that did not respond are not waited for again.
        skipped = client.counters["servers_skipped"]
        with pytest.raises(NoServersError):
            await client.call("dc2", raw("name"), timeout_s=5.0)
        assert client.counters["servers_skipped"] == skipped

    run(scenario)


def test_request_is_never_forwarded_to_a_third_datacenter() -> None:
    async def scenario(world: World) -> None:
        world.map.addresses["dc3"] = world.map.addresses["dc2"]
        with pytest.raises(UnreachableError):
            await world["a"].remote.call("dc3", raw("name"), timeout_s=5.0)
        assert world["x"].asked == []

    run(scenario)


def test_local_only_method_cannot_be_called_remotely() -> None:
    async def scenario(world: World) -> None:
        with pytest.raises(RpcError, match="cannot be called from another datacenter"):
            await world.client.call("dc2", raw("raft.status"), timeout_s=5.0)

    run(scenario)


def test_method_error_is_returned_to_the_caller() -> None:
    async def scenario(world: World) -> None:
        with pytest.raises(RpcError, match="not that") as refused:
            await world.client.call("dc2", raw("refuse"), timeout_s=5.0)
        assert refused.value.code == "refused"

    run(scenario)


def test_server_that_is_not_ready_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_failures, "HOLD_S", 0.0)

    async def has_just_started(_: object, __: float) -> object:
        raise UnreachableError

    async def scenario(world: World) -> None:
        world["x"].methods["name"] = has_just_started
        assert await world.client.call("dc2", raw("name"), timeout_s=5.0) == "y"
        world["y"].methods["name"] = has_just_started
        with pytest.raises(UnreachableError):
            await world.client.call("dc2", raw("name"), timeout_s=5.0)

    run(scenario)


def test_read_fails_over_when_the_remote_server_has_no_leader() -> None:
    async def has_no_leader(_: object, __: float) -> object:
        raise RpcError(ErrorCode.NO_LEADER, "No cluster leader")

    async def scenario(world: World) -> None:
        world["x"].methods["name"] = has_no_leader
        assert await world["a"].remote.call("dc2", raw("name"), timeout_s=5.0) == "y"
        world["y"].methods["name"] = has_no_leader
        with pytest.raises(RpcError, match="No cluster leader"):
            await world["a"].remote.call("dc2", raw("name"), timeout_s=5.0)
        assert world["a"].remote.counters["servers_skipped"] == 0

    run(scenario)


@pytest.mark.parametrize("dead", [["a"], ["b"], ["x"], ["a", "x"]])
def test_reads_skip_dead_servers(dead: list[str]) -> None:
    async def scenario(world: World) -> None:
        for name in dead:
            await world[name].die()
        answer = await world.client.call("dc2", raw("name"), timeout_s=5.0)
        assert answer == ("y" if "x" in dead else "x")

    run(scenario)


def test_read_is_retried_during_a_brief_outage() -> None:
    async def scenario(world: World) -> None:
        await world["x"].die()
        await world["y"].die()
        reading = asyncio.create_task(world["a"].remote.call("dc2", raw("name"), timeout_s=5.0))
        await until(lambda: world["a"].remote.counters["servers_skipped"] >= 2)
        await world["y"].rpc.start(*world["y"].address)
        assert await reading == "y"

    run(scenario)


def test_read_is_retried_until_the_only_server_is_ready() -> None:
    async def scenario(world: World) -> None:
        await world["y"].die()
        server, tries = world["x"], iter([UnreachableError()])

        async def answer(body: object, left_s: float) -> object:
            for error in tries:
                raise error
            return await server.say_name(body, left_s)

        server.methods["name"] = answer
        assert await world.client.call("dc2", raw("name"), timeout_s=5.0) == "x"

    run(scenario)


def test_retry_uses_a_server_that_was_listed_after_the_read_began(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: World) -> None:
        listed = Map.servers

        async def fail_and_list_all(_: object, __: float) -> object:
            monkeypatch.setattr(Map, "servers", listed)
            raise UnreachableError

        world["x"].methods["name"] = fail_and_list_all
        monkeypatch.setattr(Map, "servers", lambda known, name: listed(known, name)[:1])
        assert await world["a"].remote.call("dc2", raw("name"), timeout_s=5.0) == "y"

    run(scenario)


def test_write_uses_a_server_that_was_listed_after_it_began(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: World) -> None:
        listed = Map.servers

        def only_the_first_once(known: Map, name: str) -> Sequence[Place]:
            monkeypatch.setattr(Map, "servers", listed)
            return listed(known, name)[:1]

        await world["x"].die()
        world["y"].hold.set()
        monkeypatch.setattr(Map, "servers", only_the_first_once)
        await world["a"].remote.call("dc2", raw("write", 1), timeout_s=5.0, is_write=True)
        assert world["y"].writes == [1]

    run(scenario)


@pytest.mark.parametrize(("hold_s", "timeout_s"), [(600.0, 5.0), (0.0, 600.0)])
def test_no_retry_past_the_deadline_or_after_a_lasting_outage(
    monkeypatch: pytest.MonkeyPatch, hold_s: float, timeout_s: float
) -> None:
    monkeypatch.setattr(server_failures, "HOLD_S", hold_s)
    # A retry would sleep for longer than the scenario may run.
    monkeypatch.setattr(keepalive, "RETRY_S", 100.0)

    async def scenario(world: World) -> None:
        await world["x"].die()
        await world["y"].die()
        with pytest.raises(UnreachableError):
            await world["a"].remote.call("dc2", raw("name"), timeout_s=timeout_s)

    run(scenario)


def test_requests_fail_fast_during_a_lasting_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_failures, "HOLD_S", 0.0)

    async def scenario(world: World) -> None:
        await world["x"].die()
        await world["y"].die()
        for _ in range(3):
            with pytest.raises(UnreachableError, match="no server currently reachable"):
                await world.client.call("dc2", raw("name"), timeout_s=2.0)
        assert world.first_of_own().remote.counters["servers_skipped"] == 2

    run(scenario)


def test_read_fails_over_when_the_remote_server_dies() -> None:
    async def scenario(world: World) -> None:
        for server in (world["x"], world["y"]):
            server.methods["name"] = server.wait
        reading = asyncio.create_task(world.client.call("dc2", raw("name"), timeout_s=5.0))
        await world["x"].began.wait()
        await world["x"].die()
        await world["y"].began.wait()
        world["y"].hold.set()
        assert await reading == "y"

    run(scenario)


def test_read_fails_over_when_the_forwarding_server_dies() -> None:
    async def scenario(world: World) -> None:
        reading = asyncio.create_task(world.client.call("dc2", raw("wait"), timeout_s=5.0))
        await world["x"].began.wait()
        await world.first_of_own().die()
        world["x"].hold.set()
        assert await reading == "x"

    run(scenario)


def test_slow_read_is_hedged_to_a_second_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpc, "SLOW_S", 0.05)

    async def scenario(world: World) -> None:
        world["x"].methods["name"] = world["x"].wait
        assert await world["a"].remote.call("dc2", raw("name"), timeout_s=5.0) == "y"
        # The slower request is canceled.
        await until(lambda: world["x"].cancelled)

    run(scenario)


def test_blocking_query_is_not_hedged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpc, "SLOW_S", 0.01)

    async def scenario(world: World) -> None:
        reading = asyncio.create_task(
            world["a"].remote.call("dc2", raw("wait"), timeout_s=9.0, waits_s=5.0)
        )
        await asyncio.sleep(0.1)
        world["x"].hold.set()
        assert await reading == "x"
        assert not world["y"].began.is_set()

    run(scenario)


def test_canceling_a_read_cancels_it_on_the_remote_server() -> None:
    async def scenario(world: World) -> None:
        reading = asyncio.create_task(world.client.call("dc2", raw("wait"), timeout_s=9.0))
        await world["x"].began.wait()
        reading.cancel()
        await until(lambda: world["x"].cancelled)

    run(scenario)


def test_a_write_happens_once() -> None:
    async def scenario(world: World) -> None:
        world["x"].hold.set()
        answer = await world.client.call("dc2", raw("write", 7), timeout_s=5.0, is_write=True)
        assert answer == ["x", 7]
        assert (world["x"].writes, world["y"].writes) == ([7], [])

    run(scenario)


def test_a_write_goes_to_another_server_if_it_was_not_sent() -> None:
    async def scenario(world: World) -> None:
        await world["x"].die()
        world["y"].hold.set()
        answer = await world.client.call("dc2", raw("write", 7), timeout_s=5.0, is_write=True)
        assert answer == ["y", 7]

    run(scenario)


def test_a_write_whose_server_died_has_an_unknown_outcome() -> None:
    async def scenario(world: World) -> None:
        writing = asyncio.create_task(
            world.client.call("dc2", raw("write", 7), timeout_s=5.0, is_write=True)
        )
        await world["x"].began.wait()
        await world["x"].die()
        with pytest.raises(OutcomeUnknownError, match="may have happened"):
            await writing
        assert world["y"].writes == []

    run(scenario)


def test_write_result_is_queried_after_a_lost_connection() -> None:
    async def scenario(world: World) -> None:
        writing = asyncio.create_task(
            world["a"].remote.call("dc2", raw("write", 7), timeout_s=5.0, is_write=True)
        )
        await world["x"].began.wait()
        world["a"].pool.drop(world["x"].address)
        world["x"].hold.set()
        assert await writing == ["x", 7]
        assert (world["x"].writes, world["y"].writes) == ([7], [])

    run(scenario)


def test_write_survives_the_death_of_the_forwarding_server() -> None:
    async def scenario(world: World) -> None:
        writing = asyncio.create_task(
            world.client.call("dc2", raw("write", 7), timeout_s=5.0, is_write=True)
        )
        await world["x"].began.wait()
        await world.first_of_own().die()
        world["x"].hold.set()
        assert await writing == ["x", 7]
        assert (world["x"].writes, world["y"].writes) == ([7], [])

    run(scenario)


@pytest.mark.parametrize(
    "body",
    [
        *(None, 1, [], ["dc2", "name"], {"dc": 1}, ["dc2"] * 6, [b"dc2"] * 6),
        ["dc2", "name", None, b"i" * 65, True, 0.0],
        ["dc2", b"i" * 65, 0.0],
    ],
)
def test_malformed_request_is_rejected(body: object) -> None:
    async def scenario(world: World) -> None:
        for method in METHODS_WITH_BODIES:
            if method in ("dc.link", "dc.route") and isinstance(body, list) and body[:1] == ["dc2"]:
                continue  # a valid request with appended fields
            with pytest.raises(RpcError) as refused:
                await world.pool.call(world["x"].address, raw(method, body), timeout_s=5.0)
            assert refused.value.code == "refused"

    run(scenario)


def test_connections_are_opened_in_advance_and_dead_ones_are_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keepalive, "PING_S", 0.01)
    monkeypatch.setattr(keepalive, "PING_TIMEOUT_S", 0.1)
    # Disable hedging.
    monkeypatch.setattr(rpc, "SLOW_S", 60.0)

    async def scenario(world: World) -> None:
        looking = asyncio.create_task(world["a"].remote.run())
        await until(lambda: world["x"].pings and world["y"].pings)
        assert not world["b"].pings
        world["x"].is_silent = True
        world["x"].methods["name"] = world["x"].wait
        # The read blocks on an unresponsive server, then fails over.
        assert await world["a"].remote.call("dc2", raw("name"), timeout_s=30.0) == "y"
        looking.cancel()

    run(scenario)
