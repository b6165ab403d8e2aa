"""Datacenters that a query can fail over to."""

import asyncio
from typing import Any

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.wan.calls.outages import PROBE_SERVICE
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.remote_methods import QueryMethods
from svcmesh.queries.result_cache import QueryResult
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire


def add(agent: FakeAgent, name: str, service: str = "web") -> None:
    owner = ExternalNode(name)
    agent.change(owner, NodeRecord(name, "10.0.0.1", "dc2", meta={"k": "v"}))
    agent.change(owner, ServiceRecord(id=service, name=service, port=80, tags=("a",)))
    agent.change(owner, CheckRecord("c", "c", "passing", service_id=service))


class Datacenters:
    """Fake remote datacenters, each backed by one agent, with configurable delays and failures."""

    def __init__(self) -> None:
        self.agents: dict[str, FakeAgent] = {}
        self.failures: dict[str, Exception] = {}
        self.silent: set[str] = set()
        self.delays_s: dict[str, float] = {}
        self.round_trips_s: dict[str, float] = {}
        self.order = ["dc1", "dc2", "dc3", "dc4"]
        self.calls: list[str] = []
        self.tokens: list[str | None] = []
        """The ACL token of each RPC."""
        self.order_lookups = 0

    def with_instance(self, name: str, node: str) -> None:
        self.agents[name] = agent = FakeAgent()
        add(agent, node)

    def round_trip_s(self, datacenter: str) -> float:
        return self.round_trips_s.get(datacenter, 0.0)

    def is_pinged(self, datacenter: str) -> bool:
        return True

    def consul_forwarder(self, datacenter: str) -> str | None:
        return None

    def silent_since(self, datacenter: str) -> None:
        return None

    def is_cut_off(self, datacenter: str) -> bool:
        return False

    def is_silent(self, datacenter: str) -> bool:
        return datacenter in self.silent

    async def places(self) -> list[DcPlace]:
        self.order_lookups += 1
        return [DcPlace(name, ()) for name in self.order]

    @on_the_wire
    async def call(
        self,
        datacenter: str,
        method: str,
        body: object,
        *,
        timeout_s: float,
        is_write: bool = False,
        waits_s: float = 0.0,
    ) -> Any:  # what msgpack carries
        assert not is_write
        if PROBE_SERVICE not in repr(body):
            self.calls.append(datacenter)
            self.tokens.append(TOKEN.get())
        await asyncio.sleep(self.delays_s.get(datacenter, 0.0))
        if datacenter in self.failures:
            raise self.failures[datacenter]
        agent = self.agents.get(datacenter) or FakeAgent()
        methods = QueryMethods(agent.queries, Readiness(Sync.COMPLETE), bool).methods
        return await handler_of(methods, method)(body, timeout_s)


def found(outcome: QueryResult) -> tuple[str, int, list[str]]:
    return outcome.datacenter, outcome.failovers, [row.node.name for row in outcome.rows]
