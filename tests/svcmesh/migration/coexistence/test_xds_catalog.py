"""xDS endpoints that come from Consul servers."""

import asyncio
import json
from collections.abc import Callable

from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.integrations.xds.messages import endpoint, locality
from svcmesh.migration.coexistence.xds_catalog import ConsulXdsCatalog
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc.token_context import TOKEN
from tests.svcmesh.integrations.xds.assignments import assignment
from tests.svcmesh.integrations.xds.service_endpoints import WEB, following


class Reads:
    """A fake `ConsulReads` whose store can be switched between Consul and svcmesh."""

    def __init__(self) -> None:
        self.is_active, self.asked = True, list[tuple[str, str | None]]()
        self.moved = asyncio.Event()
        self._on_change: Callable[[], None] = lambda: None

    def listen(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change

    def uses_consul(self, _: str) -> bool:
        return self.is_active

    def move(self, *, is_active: bool) -> None:
        self.is_active = is_active
        self.moved.set()
        self._on_change()

    async def read(
        self, _: str, path: str, __: object, *, index: int = 0, **___: object
    ) -> Response:
        self.asked.append((path, TOKEN.get()))
        if index:
            await self.moved.wait()
            raise UnreachableError
        node = {"Node": "db-1", "Address": "10.0.0.9"}
        service = {"ID": "web-p", "Service": "web-sidecar-proxy", "Port": 21000}
        found: object = [{"Node": node, "Service": service, "Checks": []}]
        if path.startswith("/v1/query/"):
            found = {"Service": "web", "Datacenter": "dc2", "Nodes": found}
        return Response(json.dumps(found).encode(), {"X-Consul-Index": "7"})


async def test_endpoints_come_from_consul_before_cutover_and_after_rollback() -> None:
    reads = Reads()
    subject = following(external=ConsulXdsCatalog(reads))
    updates: asyncio.Queue[bytes] = asyncio.Queue()
    subject.follow("web", lambda it: updates.put_nowait(it.packed), "secret")
    from_consul = assignment("web", locality("dc1"), [endpoint("10.0.0.9", 21000, 1)])
    try:
        async with asyncio.timeout(30):
            assert await updates.get() == from_consul
            assert reads.asked[0] == ("/v1/health/service/web", "secret")
            reads.move(is_active=False)
            assert await updates.get() == assignment("web", locality("DC1"), [WEB])
            reads.move(is_active=True)
            assert await updates.get() == from_consul
    finally:
        await subject.close()


async def test_endpoints_come_from_a_consul_prepared_query() -> None:
    reads = Reads()
    subject = following(external=ConsulXdsCatalog(reads))
    updates: asyncio.Queue[bytes] = asyncio.Queue()
    subject.follow("any.query", lambda it: updates.put_nowait(it.packed), "secret")
    try:
        async with asyncio.timeout(30):
            found = [endpoint("10.0.0.9", 21000, 1)]
            assert await updates.get() == assignment("any.query", locality("dc2"), found)
    finally:
        await subject.close()
    assert reads.asked == [("/v1/query/any/execute", "secret")]
