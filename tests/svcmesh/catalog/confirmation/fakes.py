"""An agent whose servers give scripted responses."""

import asyncio
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.confirmation.messages import Confirmation, ConfirmRecords, MembersVersion
from svcmesh.catalog.confirmation.waiting import WriteConfirmation
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog

ROUND_TRIP_S = 1 / 64
HUNG_S = 3600.0
LEADER, FOLLOWER = Confirmation(is_leader=True), Confirmation()


def now() -> float:
    return asyncio.get_running_loop().time()


def new_catalog(name: str) -> Catalog:
    """Return a ready catalog that has published its node. Its messages are lost."""
    node = LocalNode(name, name, "dc1", epoch=1, index_start=1, expects_peers=False)
    with patch("svcmesh.catalog.catalog.Random", lambda: Random(1)):
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.put_own(NodeRecord(name, "10.0.0.1", "dc1"))
    catalog.has_published = True
    return catalog


def new_members() -> SimpleNamespace:
    return SimpleNamespace(version=MembersVersion(1, 1), sync=AsyncMock(), sync_soon=Mock())


@dataclass
class Server:
    responses: list[Confirmation | Exception]
    """The responses to the next calls. The last one repeats."""
    delay_s: float = ROUND_TRIP_S
    exchanges: list = field(default_factory=list)

    async def respond(self, request: ConfirmRecords) -> Confirmation:
        self.exchanges.append(request.exchange)
        await asyncio.sleep(self.delay_s)
        response = self.responses.pop(0) if len(self.responses) > 1 else self.responses[0]
        if isinstance(response, Exception):
            raise response
        return response


class Agent:
    """Names its servers s1, s2 and so on. They respond to other requests with their name."""

    watchdog = IdleWatchdog()

    def __init__(self, *servers: Server, verify_leadership=None) -> None:
        self._servers = {f"s{number}": one for number, one in enumerate(servers, 1)}
        self.alive = [(name, (name, 1)) for name in self._servers]
        self.catalog, self.members = new_catalog("agent"), new_members()
        self.catalog.send_records, self.catalog.request_records = Mock(), Mock()
        self.waiting = self.catalog.servers = WriteConfirmation(
            self.catalog, self.members, self, lambda: self.alive, verify_leadership
        )

    async def call(self, address, request, *, timeout_s):
        name, _ = address
        is_exchange = isinstance(request, ConfirmRecords)
        return await self._servers[name].respond(request) if is_exchange else name

    def write_external(self, name: str = "db") -> None:
        self.catalog.put_external(name, NodeRecord(name, "10.0.0.9", "dc1"))
