"""Agents with only their lookup statistics, connected without sockets, for virtual time."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from random import Random
from typing import Any

from dnsserver.wire.records import NOERROR
from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.diagnostics.lookups.serving import Statistics
from svcmesh.diagnostics.lookups.stats import LookupStats
from svcmesh.diagnostics.lookups.table import RETENTION_S, Row
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.net.rpc.packing import pack
from tests.dnsserver.fakes import wire_name
from tests.support.virtual import run
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire

START_UTC = 1_800_000_000
HOST = ExternalNode("host")


def register(agent: FakeAgent, name: str, *tags: str, status: str = "passing") -> None:
    agent.change(HOST, NodeRecord(name="host", address="10.0.0.1", datacenter="dc1"))
    agent.change(HOST, ServiceRecord(id=name, name=name, tags=tags, port=80))
    agent.change(HOST, CheckRecord(name, name, status, service_id=name, service_name=name))


def deregister(agent: FakeAgent, name: str) -> None:
    agent.view.apply(RecordChanged(HOST, Kind.SERVICE, name, None, None))


class Node:
    """One agent. Its data directory survives `stop` and `start`."""

    def __init__(self, cluster: Cluster, name: str, *, is_server: bool) -> None:
        self.config = replace(config(node=name), server=is_server)
        self.disk = GroupCommitter(DataDir(None))
        self.clock_offset_s = 0.0
        self._cluster, self._rng = cluster, Random(name)
        self.start()

    def start(self) -> None:
        cluster: Any = self._cluster
        self.stats = LookupStats(
            lambda: self.config,
            cluster.catalog.queries.engine,
            cluster.catalog.changes,
            cluster.catalog.readiness,
            self.disk,
            cluster,
            servers=lambda: [] if self.config.server else [("server", 8300)],
            act_as_agent=lambda: None,
            is_paused=lambda: False,
            dns_authorizer=lambda: None,
            rng=self._rng,
            wall_clock=lambda: START_UTC + asyncio.get_running_loop().time() + self.clock_offset_s,
        )
        self._running = asyncio.create_task(self.stats.run())

    def crash(self) -> None:
        self._running.cancel()

    async def stop(self) -> None:
        self._running.cancel()
        await self.stats.close()

    def dns(self, name: str, rcode: int = NOERROR, client: str = "127.0.0.1") -> None:
        self.stats.counts.count_dns(wire_name(f"{name}.consul"), rcode, client, None)

    def http(self, target: str, client: str = "127.0.0.1") -> None:
        self.stats.counts.count_http(target, client)


class Cluster:
    """The server `s1` and the client agent `n2`, which share a catalog with `db` and `legacy`."""

    watchdog = IdleWatchdog()

    def __init__(self) -> None:
        self.catalog = FakeAgent()
        register(self.catalog, "db", "replica")
        register(self.catalog, "legacy")
        self.is_connected = True
        self.sent: list[tuple[float, int]] = []
        """The time and size of each request to the server."""
        self.server = Node(self, "s1", is_server=True)
        self.client = Node(self, "n2", is_server=False)

    @on_the_wire
    async def call(self, to: object, method: str, body: object, *, timeout_s: float) -> Any:
        if not self.is_connected:
            raise RpcRefusedError("unreachable")
        self.sent.append((asyncio.get_running_loop().time(), len(pack(body))))
        return await handler_of(self.server.stats.methods, method)(body, timeout_s)

    async def statistics(
        self, service: str | None = None, *, since_s: float = RETENTION_S, failed: bool = False
    ) -> Statistics:
        server = self.server.stats.server
        assert server is not None
        return await server.statistics(since_s=since_s, service=service, only_failed=failed)

    async def rows(self, service: str | None = None) -> dict[str, Row]:
        """Return the server's rows by name."""
        return {one.row.name: one.row for one in (await self.statistics(service)).usage.rows}

    async def unused(self) -> list[str]:
        return (await self.statistics()).usage.unused


def in_cluster(scenario: Callable[[Cluster], Coroutine[None, None, None]]) -> Callable[[], None]:
    """Turn a scenario into a test. It starts just after the first report, at 1.5 s."""

    async def main() -> None:
        cluster = Cluster()
        await asyncio.sleep(1.5)
        await scenario(cluster)

    return lambda: run(main())
