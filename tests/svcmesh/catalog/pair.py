"""Two catalogs that confirm each other's writes."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from gossip.types import Address as GossipAddress
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.confirmation.waiting import WriteConfirmation
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord
from svcmesh.net.rpc import Address, RpcError, RpcPool
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire

MEMBERS = SimpleNamespace(version=None, sync_soon=lambda: None)


class Pair:
    """A writer and a server. Gossip drops the messages that precede the first RPC response."""

    watchdog = IdleWatchdog()

    def __init__(self) -> None:
        self.is_lossy = True
        self.blocks_datagrams = False
        self.is_responsive = asyncio.Event()
        self.error: RpcError | None = None
        self.answers: list[Any] = []
        self.writer, self.server = self._catalog("writer"), self._catalog("server")
        calls = cast("RpcPool", self)
        servers = [("server", ("host", 1))]
        self.waiting = WriteConfirmation(self.writer, MEMBERS, calls, lambda: servers, None)
        self.writer.servers = self.waiting
        self._serving = WriteConfirmation(
            self.server, MEMBERS, calls, list, self._is_leader
        ).endpoint

    async def _is_leader(self) -> bool:
        return True

    def _catalog(self, name: str) -> Catalog:
        def send(to: object, payload: bytes, by_stream: bool) -> None:
            if to == "server" and (by_stream or not (self.is_lossy or self.blocks_datagrams)):
                self.server.receive(payload, GossipAddress("10.0.0.1", 1))
            elif to == "writer" and not self.is_lossy:
                self.writer.receive(payload, GossipAddress("10.0.0.2", 1))

        node = LocalNode(name, name, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=send, raise_epoch=lambda _: None)
        for member in ("writer", "server"):
            catalog.member_alive(member, member, is_peer=True)
        return catalog

    @on_the_wire
    async def call(self, _: Address, method: str, body: Any, *, timeout_s: float) -> Any:
        if self.error is not None:
            raise self.error
        await self.is_responsive.wait()
        answer = await handler_of(self._serving.methods, method)(body, timeout_s)
        self.answers.append(answer)
        self.is_lossy = False
        return answer

    async def write(self, node: str) -> None:
        self.writer.put_external(node, NodeRecord(node, "10.0.0.9", "dc1"))
        await self.writer.saved()

    async def close(self) -> None:
        for part in (self.waiting, self.writer, self.server):
            await part.close()
