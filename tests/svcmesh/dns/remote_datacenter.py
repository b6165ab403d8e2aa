"""A datacenter that answers lookups in memory."""

import asyncio
from random import Random

from dnsserver import PendingLookup, RemoteLookupFailure, ServicePool
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import (
    Body,
    CheckRecord,
    HealthStatus,
    Kind,
    NodeId,
    NodeRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.calls.outages import PROBE_SERVICE
from svcmesh.cluster.wan.errors import NoPathError
from svcmesh.dns.remote import RemoteNames
from tests.support.builders import new_remote_dns_endpoint
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire

A = NodeId("aaaaaaaa-0000-0000-0000-000000000000")


class RemoteDatacenter:
    """A fake `dc2`: its catalog, and an RPC transport to it that can be made to fail."""

    def __init__(self) -> None:
        self.view = CatalogView(local_node_id=A, datacenter="dc2", index_start=1)
        self.put(Kind.NODE, "", NodeRecord("n1", "10.0.0.1", "dc2", meta={"k": "v"}))
        self.view.apply(NodeBound(A, "n1", is_alive=True))
        self.service("web-1", tags=("Blue",))
        self.readiness = Readiness(Sync.COMPLETE)
        self.names = new_remote_dns_endpoint(self.view, self.readiness, rng=Random(1))
        self.failure: Exception | None = None
        self.silent = False
        self.delay_s = 0.0
        self.calls: list[tuple[str, object]] = []
        self.waiting: set[asyncio.Task[object]] = set()

    def put(self, kind: Kind, record_id: str, body: Body | None) -> None:
        self.view.apply(RecordChanged(OwnNode(A), kind, record_id, None, body))

    def service(self, record_id: str, *, tags: tuple[str, ...] = ()) -> None:
        record = ServiceRecord(
            id=record_id, name="Web", tags=tags, port=80, weight_passing=5, weight_warning=2
        )
        self.put(Kind.SERVICE, record_id, record)

    def check(self, status: HealthStatus) -> None:
        record = CheckRecord(id="c", name="c", status=status, service_id="web-1")
        self.put(Kind.CHECK, "c", record)

    def round_trip_s(self, datacenter: str) -> float:
        return self.delay_s

    def is_cut_off(self, datacenter: str) -> bool:
        return False

    def is_silent(self, datacenter: str) -> bool:
        return False

    def is_pinged(self, datacenter: str) -> bool:
        return True

    def consul_forwarder(self, datacenter: str) -> str | None:
        return None

    def silent_since(self, datacenter: str) -> None:
        return None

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
    ) -> object:
        if PROBE_SERVICE not in repr(body):
            self.calls.append((method, body))
        if datacenter != "dc2":
            raise NoPathError
        if self.failure is not None:
            raise self.failure
        if self.silent:
            await asyncio.Event().wait()
        if self.delay_s:
            await asyncio.sleep(self.delay_s)
        task = asyncio.ensure_future(handler_of(self.names.methods, method)(body, timeout_s))
        self.waiting.add(task)
        try:
            return await task
        except asyncio.CancelledError:
            if self.failure is not None:
                raise self.failure from None
            raise
        finally:
            self.waiting.discard(task)

    def disconnect(self, failure: Exception) -> None:
        """Fail all pending and future calls with `failure`."""
        self.failure = failure
        for task in self.waiting:
            task.cancel()


async def web(names: RemoteNames, tag: str | None = None, datacenter: str = "dc2") -> object:
    """Return a summary of each `web` instance, fetching the service if it is not cached."""
    found = names.service(datacenter, "WEB", tag)
    if isinstance(found, PendingLookup):
        found = await found.fetch()
    if isinstance(found, RemoteLookupFailure):
        return found
    return sorted((one.service, one.port, one.weight, one.tags) for one in found.instances())


def cached_count(names: RemoteNames, tag: str | None = None) -> int | None:
    found = names.service("dc2", "web", tag)
    return len(found) if isinstance(found, ServicePool) else None


BLUE = ("Web", 80, 5, ("Blue",))
