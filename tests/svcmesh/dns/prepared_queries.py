"""Prepared queries with a fake failover."""

import asyncio
from random import Random
from typing import Any

from dnsserver.directory.directory import QueryAnswer, RemoteQuery
from gossip.wire.messages import Coordinate
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    Kind,
    NodeId,
    NodeRecord,
    QueryRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.catalog.view.coordinates import NodeCoordinates
from svcmesh.catalog.view.view import CatalogView
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.execution import QueryEngine
from svcmesh.queries.failover import Requester
from svcmesh.queries.prepared import PreparedQueries
from svcmesh.queries.result_cache import QueryResult, QueryUnavailableError
from tests.support.builders import new_catalog_directory
from tests.svcmesh.queries.records import query_record


class FakeFailover:
    """Stands in for other datacenters, returning the result or error that a test sets."""

    def __init__(self) -> None:
        self.outcome: QueryResult | None = None
        self.failure: Exception | None = None
        self.asked: list[object] = []

    async def execute(self, query: QueryRecord, *, limit: int, requester: Requester) -> QueryResult:
        assert TOKEN.get() == "default"
        self.asked.append(query)
        if self.outcome is None:
            raise QueryUnavailableError
        return self.outcome

    async def execute_named(
        self, datacenter: str, name: str, *, client: str, requester: Requester
    ) -> QueryResult:
        assert TOKEN.get() == "default"
        self.asked.append((datacenter, name, client))
        if self.failure is not None:
            raise self.failure
        assert self.outcome is not None
        return self.outcome


class World:
    """A catalog view with external nodes, and a DNS directory backed by it."""

    def __init__(self) -> None:
        self.view = CatalogView(local_node_id=NodeId("a"), datacenter="DC1", index_start=1)
        self.elsewhere = FakeFailover()
        engine = QueryEngine(
            self.view, NodeCoordinates(self.view, moves=tuple), node_name="node1", rng=Random(1)
        )
        self.directory = new_catalog_directory(
            self.view, is_ready=lambda: True, rng=Random(1), token=lambda: "default",
            queries=PreparedQueries(engine, None, None, self.elsewhere, acl=None),
        )  # fmt: skip

    def put(self, node: str, kind: Kind, record_id: str, body: Body | None) -> None:
        self.view.apply(RecordChanged(ExternalNode(node), kind, record_id, None, body))

    def add(self, number: int, status: str = "passing", *, at: float | None = None) -> None:
        """Add a `web` instance on `nodeN`, whose coordinate is `at` seconds from the origin."""
        node = f"node{number}"
        where = None if at is None else Coordinate((at, *[0.0] * 7), 0.1, 0.0, 0.0)
        address = f"10.0.{number >> 8}.{number & 255}"
        self.put(node, Kind.NODE, "", NodeRecord(node, address, "dc1", coordinate=where))
        service = ServiceRecord(
            id="web", name="web", port=number, weight_passing=7, weight_warning=3,
            tags=(f"t{number}",),
        )  # fmt: skip
        self.put(node, Kind.SERVICE, "web", service)
        self.set_status(number, status)

    def set_status(self, number: int, status: str) -> None:
        check = CheckRecord("c", "c", status, service_id="web")
        self.put(f"node{number}", Kind.CHECK, "c", check)

    def query(self, name: str = "q", **fields: Any) -> None:
        record = query_record(name, **fields)
        self.put("", Kind.QUERY, record.id, record)

    def look_up(self, name: str = "q", client: str = "192.0.2.1") -> QueryAnswer:
        found = self.directory.prepared_query(name, None, client)
        if isinstance(found, RemoteQuery):
            found = asyncio.run(found.ask())
        assert isinstance(found, QueryAnswer)
        return found

    def ports(self, name: str = "q", client: str = "192.0.2.1") -> list[int]:
        return [instance.port for instance in self.look_up(name, client).pool.instances()]
