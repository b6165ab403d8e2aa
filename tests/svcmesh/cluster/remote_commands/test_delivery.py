"""A remote command reaches its target agent, which authorizes the token itself."""

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import MeshServiceRecord, ServiceRecord
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.remote_commands import delivery
from svcmesh.cluster.remote_commands.command import (
    Action,
    RemoteCommand,
    RemoteCommandError,
    SubmitCommand,
)
from svcmesh.cluster.remote_commands.delivery import Delivery
from svcmesh.cluster.remote_commands.executor import CommandExecutor
from svcmesh.cluster.remote_commands.poller import CommandPoller
from svcmesh.errors import UnknownServiceError
from svcmesh.net.rpc import ErrorCode, RpcClosedError, RpcRefusedError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.services.definitions.services import ServiceDefinition
from tests.support.patience import until
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire


class Local:
    """A fake local state with one service that records maintenance changes."""

    def __init__(self) -> None:
        self.running = self
        proxy = MeshServiceRecord(id="proxy", name="web", stands_for="db")
        records = ServiceRecord(id="web-1", name="web"), proxy
        self.services = {record.id: ServiceDefinition(record) for record in records}
        self.owner = {record.id: record for record in records}.get
        self.done: list[tuple[object, ...]] = []

    async def set_maintenance(self, service_id: str, reason: str | None, **more: float) -> None:
        self.done.append((service_id, reason, *more.values()))

    async def confirm(self) -> bool:
        return True

    async def deregister_service(self, service_id: str) -> None:
        if service_id not in self.services:
            raise UnknownServiceError(service_id)
        del self.services[service_id]


class Allowed(Authorizer):
    """Allows writing one service."""

    def __init__(self, name: str) -> None:
        super().__init__(())
        self._name = name

    def allows(self, *need: Any) -> bool:
        return RequiredAccess(*need)[1:] == (AccessLevel.WRITE, self._name)


class FakeResolver:
    """A fake `AclResolver` in which each secret names the service that it may write."""

    async def find(self, secret: str) -> ResolvedToken:
        return ResolvedToken(f"of-{secret}", Allowed(secret))

    async def find_accessor(self, accessor: str) -> ResolvedToken:
        if accessor == "of-root":
            raise AclUnavailableError
        return await self.find(accessor.removeprefix("of-"))

    deny = staticmethod(lambda bearer, need, what: f"{bearer.accessor} may not")


class Cluster:
    """Servers s1 and s2, which can be called, and the clients c1 and c2."""

    watchdog = IdleWatchdog()

    def __init__(self) -> None:
        self.carried: list[Any] = []
        """The bodies of all RPCs."""
        self.refusing: set[str] = set()
        self.closing: set[str] = set()
        """The servers whose connection closes after they have handled a command."""
        names = ("s1", "s2")
        servers = [SimpleNamespace(name=name, address=(name, 1)) for name in names]
        resolver: Any = FakeResolver()
        self.local, self.agents = dict[str, Local](), dict[str, Delivery]()
        self.carriers = dict[str, CommandExecutor]()
        for name in (*names, "c1", "c2"):
            local: Any = Local()
            self.local[name] = local
            carrier = self.carriers[name] = CommandExecutor(
                local, resolver, Readiness(Sync.COMPLETE), node_name=name
            )
            calls: Any = self
            self.agents[name] = Delivery(
                carrier, calls, lambda: servers, resolver, node_name=name, is_server=name in names
            )

    @on_the_wire
    async def call(self, to: tuple[str, int], method: str, body: Any, *, timeout_s: float) -> Any:
        if to[0] in self.refusing:
            raise RpcRefusedError("nothing listens there")
        carried = msgpack.unpackb(msgpack.packb(body))
        self.carried.append(carried)
        response = await handler_of(self.agents[to[0]].methods, method)(carried, timeout_s)
        if method == SubmitCommand.METHOD and to[0] in self.closing:
            raise RpcClosedError("connection closed before the response")
        return response

    async def wait_at(self, server: str, name: str) -> asyncio.Task[None]:
        """Start a client's command poller, and wait until it is polling `server`."""
        calls: Any = self
        fetcher = CommandPoller(
            self.carriers[name],
            calls,
            lambda: [(server, 1)],
            lambda: None,
            Random(1),
            node_name=name,
        )
        task = asyncio.create_task(fetcher.run())
        await until(lambda: name in self.agents[server]._waiting)
        return task


def play(story: Callable[[Cluster], Coroutine[Any, Any, None]]) -> None:
    async def scene() -> None:
        TOKEN.set("web")
        cluster = Cluster()
        await story(cluster)

    asyncio.run(scene())


@pytest.mark.parametrize("asked", ["c1", "s1", "s2", "c2"])
def test_command_is_executed_whichever_agent_receives_it(asked: str) -> None:
    async def story(cluster: Cluster) -> None:
        waiting = await cluster.wait_at("s2", "c2")
        command = RemoteCommand("c2", Action.BEGIN_MAINTENANCE, "web-1", "disk", 7.0)
        for _ in range(2):
            await cluster.agents[asked].send(command)
        assert cluster.local["c2"].done == [("web-1", "disk", 7.0)] * 2
        waiting.cancel()

    play(story)


def test_server_executes_commands_addressed_to_itself() -> None:
    async def story(cluster: Cluster) -> None:
        await cluster.agents["c1"].send(RemoteCommand("s2", Action.DEREGISTER, "web-1"))
        assert "web-1" not in cluster.local["s2"].services
        with pytest.raises(RemoteCommandError) as caught:
            await cluster.agents["c1"].send(RemoteCommand("s2", Action.DEREGISTER, "web-1"))
        assert caught.value.code in (ErrorCode.UNKNOWN_SERVICE, ErrorCode.DENIED)

    play(story)


@pytest.mark.parametrize("asked", ["c1", "s2"])
def test_command_is_not_resent_after_its_connection_closes(asked: str) -> None:
    async def story(cluster: Cluster) -> None:
        cluster.closing.add("s1")
        with pytest.raises(RemoteCommandError) as caught:
            await cluster.agents[asked].send(RemoteCommand("s1", Action.END_MAINTENANCE, "web-1"))
        assert caught.value.code == ErrorCode.OUTCOME_UNKNOWN
        assert len(cluster.local["s1"].done) == 1

    play(story)


def test_command_goes_to_the_next_server_if_it_was_not_sent() -> None:
    async def story(cluster: Cluster) -> None:
        cluster.refusing.add("s1")
        await cluster.agents["c1"].send(RemoteCommand("s2", Action.END_MAINTENANCE, "web-1"))
        assert len(cluster.local["s2"].done) == 1

    play(story)


def test_target_agent_authorizes_by_accessor_id() -> None:
    async def story(cluster: Cluster) -> None:
        waiting = await cluster.wait_at("s1", "c2")
        TOKEN.set("other-secret")
        with pytest.raises(RemoteCommandError) as caught:
            await cluster.agents["s1"].send(RemoteCommand("c2", Action.END_MAINTENANCE, "web-1"))
        assert (caught.value.code, caught.value.text) == (
            ErrorCode.DENIED,
            "of-other-secret may not",
        )
        assert cluster.local["c2"].done == []
        waiting.cancel()

    play(story)


def test_error_explains_that_a_client_agent_needs_a_replicated_token() -> None:
    async def story(cluster: Cluster) -> None:
        waiting = await cluster.wait_at("s1", "c2")
        TOKEN.set("root")
        with pytest.raises(RemoteCommandError, match="not a random UUID"):
            await cluster.agents["s1"].send(RemoteCommand("c2", Action.END_MAINTENANCE))
        waiting.cancel()

    play(story)


def test_command_for_a_proxy_requires_write_access_to_its_destination() -> None:
    async def story(cluster: Cluster) -> None:
        TOKEN.set("web")
        with pytest.raises(RemoteCommandError, match="may not"):
            await cluster.agents["s1"].send(RemoteCommand("s1", Action.END_MAINTENANCE, "proxy"))

    play(story)


def test_error_names_a_target_that_is_not_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delivery, "SEARCH_S", 0.0)

    async def story(cluster: Cluster) -> None:
        with pytest.raises(RemoteCommandError) as caught:
            await cluster.agents["c1"].send(RemoteCommand("c2", Action.END_MAINTENANCE))
        assert caught.value.code == ErrorCode.UNREACHED
        assert caught.value.text.startswith("the agent of c2 cannot be reached: it is partitioned")

    play(story)


def test_two_agents_with_one_name_do_not_poll_nonstop() -> None:
    async def story(cluster: Cluster) -> None:
        pollers = [await cluster.wait_at("s1", "c1") for _ in range(2)]
        for _ in range(100):
            await asyncio.sleep(0)
        assert len(cluster.carried) == 2
        await cluster.agents["s1"].send(RemoteCommand("c1", Action.END_MAINTENANCE, "web-1"))
        assert cluster.local["c1"].done == [("web-1", None)]
        for poller in pollers:
            poller.cancel()

    play(story)


def test_command_for_the_whole_node_requires_write_access_to_the_node() -> None:
    async def story(cluster: Cluster) -> None:
        command = RemoteCommand("s1", Action.END_MAINTENANCE)
        with pytest.raises(RemoteCommandError, match="may not"):
            await cluster.agents["s1"].send(command)
        TOKEN.set("s1")
        assert await cluster.agents["s1"].send(command)

    play(story)
