"""Agents with real catalogs, an in-memory network and a fake API server, in virtual time."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from uuid import UUID

import msgspec

from gossip.types import Address
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.catalog.view.health import instance_status
from svcmesh.config import load_config
from svcmesh.integrations.kubernetes.api import WATCH_S, ApiError, Event
from svcmesh.integrations.kubernetes.objects import RESOURCES, Decoded, Resource, decode_untrusted
from svcmesh.integrations.kubernetes.sync import KubernetesSync
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.events import is_set_within
from tests.support import virtual
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.integrations.kubernetes.objects import Json

LATENCY_S = 0.001
SETTLE_S = 0.2


class FakeApi:
    """One agent's connection to the API server, with the interface of `ApiClient`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.errors: dict[str, ApiError] = {}
        """The error of every request, by resource name."""
        self.requests: list[tuple[str, str]] = []

    def fail(self, error: ApiError | None = None) -> None:
        self.errors = {one.name: error or ApiError("connection refused") for one in RESOURCES}
        self._world.wake_watches()

    def recover(self) -> None:
        self.errors = {}

    async def close(self) -> None:
        pass

    async def list(self, resource: Resource):
        self.requests.append(("list", resource.name))
        self._check(resource)
        objects = {}
        for event in self._world.events[resource]:
            objects[event.subject.key] = None if event.is_deletion else event.subject
        version = str(len(self._world.events[resource]))
        return {key: one for key, one in objects.items() if one}, version

    @asynccontextmanager
    async def watch(self, resource: Resource, version: str):
        self.requests.append(("watch", resource.name))
        self._check(resource)
        yield self._events(resource, int(version))

    async def _events(self, resource: Resource, position: int) -> AsyncIterator[Event]:
        loop, events = asyncio.get_running_loop(), self._world.events[resource]
        ends_at = loop.time() + WATCH_S
        while True:
            self._check(resource)
            for event in events[position:]:
                position += 1
                yield event
            if not await is_set_within(self._world.changed, ends_at - loop.time()):
                return

    def _check(self, resource: Resource) -> None:
        if resource.name in self.errors:
            raise self.errors[resource.name]


class Agent:
    """A node's catalog and, unless the agent only observes, its Kubernetes integration."""

    def __init__(self, world: World, name: str, *, epoch: int, expects_peers: bool) -> None:
        self.name, self._world, self.api = name, world, FakeApi(world)
        self.node_id = str(UUID(bytes=name.encode().ljust(16)))
        node = LocalNode(name, self.node_id, "dc1", epoch, 1, expects_peers)
        self.catalog = Catalog(node, send=self._send, raise_epoch=lambda _: None)
        self.view = self.catalog.view
        self.catalog.start()
        self.catalog.put_own(NodeRecord(name, "10.0.0.1", "dc1"))
        self.sync: KubernetesSync | None = None
        self.local_records = 0

    async def watch(self, settings: str, hcl: str, rules: str | None) -> None:
        block = f'kubernetes {{ cluster = "east" server = "https://api.test" {settings} }}'
        acl = 'acl { tokens { agent = "own" } }'
        config = load_config({"dev": True, "node": self.name, "hcl": [block, acl, hcl]}, [])
        self.resolver = None
        if rules is not None:
            self.tokens = Tokens({"anonymous": "service:w:web"})
            store = AgentTokenStore(config.acl, GroupCommitter(DataDir(None)))
            self.resolver = new_acl_resolver(store, self.tokens, node_name=self.name)
            await self.allow(*rules.split())
        self.sync = KubernetesSync(
            config, self.api, self.catalog, self.resolver, lambda: self.local_records
        )
        await self.sync.start()

    async def allow(self, *names: str) -> None:
        """Give the agent token write access to exactly these services."""
        rules = " ".join(f"service:w:{name}" for name in names)
        self.tokens.by_secret |= Tokens({"own": rules}).by_secret
        await self.resolver.refresh()
        await asyncio.sleep(SETTLE_S)

    def records(self, name: str = "web") -> list[ServiceRecord]:
        return [row.record for row in self.view.service(name)]

    def health(self, name: str = "web") -> dict[str, str]:
        return {row.record.address: instance_status(row) for row in self.view.service(name)}

    def publishers(self, name: str = "web") -> set[str]:
        """Return the nodes that have an instance of `name` that DNS would return."""
        rows = self.view.service(name)
        return {row.node.name for row in rows if instance_status(row) != "critical"}

    def roles(self) -> dict[str, str]:
        rows = self.view.service("kubernetes-sync")
        return {row.node.name: row.record.meta["role"] for row in rows}

    def _send(self, to: str | Address, payload: bytes, _: bool) -> None:
        target = self._world.agents.get(to if isinstance(to, str) else to.host)
        if target is not None and not {self.name, target.name} & self._world.isolated:
            source = Address(self.name, 8301)
            asyncio.get_running_loop().call_later(
                LATENCY_S, target.catalog.receive, payload, source
            )


class World:
    def __init__(self) -> None:
        self.agents: dict[str, Agent] = {}
        self.isolated: set[str] = set()
        self.events: dict[Resource, list[Event]] = {one: [] for one in RESOURCES}
        self.changed = asyncio.Event()
        self._epoch = 0

    def wake_watches(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    async def apply(self, *objects: Json, is_deletion: bool = False) -> None:
        for one in objects:
            resource, subject = decode(one)
            events = self.events[resource]
            events.append(Event(str(len(events) + 1), subject, is_deletion))
        self.wake_watches()
        await asyncio.sleep(SETTLE_S)

    async def delete(self, *objects: Json) -> None:
        await self.apply(*objects, is_deletion=True)

    def join(self, name: str) -> Agent:
        """Start an agent without the integration."""
        self._epoch += 1
        agent = Agent(self, name, epoch=self._epoch, expects_peers=bool(self.agents))
        self.agents[name] = agent
        if name not in self.isolated:
            self.reconnect(name)
        return agent

    async def start(
        self, name: str = "k1", settings: str = "", *, hcl: str = "", rules: str | None = None
    ) -> Agent:
        """Start an agent of cluster `east`. With `rules`, it may write only those services."""
        agent = self.join(name)
        await agent.watch(settings, hcl, rules)
        await asyncio.sleep(1 + SETTLE_S)
        return agent

    async def kill(self, name: str) -> None:
        """Stop an agent. Its peers do not notice until `isolate` is called."""
        agent = self.agents.pop(name)
        if agent.sync is not None:
            await agent.sync.close()
        await agent.catalog.close()

    def isolate(self, name: str) -> None:
        """Cut an agent off, and let gossip on both sides declare the other side failed."""
        self.isolated.add(name)
        for other in self.agents.keys() - {name}:
            self.agents[other].catalog.member_failed(name)
            if name in self.agents:
                self.agents[name].catalog.member_failed(other)

    def reconnect(self, name: str) -> None:
        self.isolated.discard(name)
        agent = self.agents[name]
        for other in self.agents.values():
            if other is not agent and other.name not in self.isolated:
                other.catalog.member_alive(name, agent.node_id, is_peer=True)
                agent.catalog.member_alive(other.name, other.node_id, is_peer=True)


def decode(body: Json) -> tuple[Resource, Decoded]:
    (resource,) = (one for one in RESOURCES if one.name == f"{body['kind'].lower()}s")
    return resource, decode_untrusted(resource, msgspec.Raw(msgspec.json.encode(body)))


def in_world(test: Callable) -> Callable:
    """Run a coroutine test in virtual time, with a new `World` as its first argument."""

    async def main(arguments: dict[str, object]) -> None:
        world = World()
        try:
            await test(world, **arguments)
        finally:
            for name in list(world.agents):
                await world.kill(name)

    @functools.wraps(test)
    def run(**arguments: object) -> None:
        virtual.run(main(arguments))

    del run.__wrapped__
    run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values()][1:])
    return run
