"""Three servers' complete stores on an in-memory network, for tests in virtual time."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import patch

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.server import ServerSettings
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_consistent_store, new_rpc_pool, new_servers
from tests.svcmesh.store.server.group import IDS, Network


class Cluster:
    """The stores of a leader and two followers. They exchange Raft messages, but no other RPCs."""

    def __init__(self) -> None:
        self.network = Network()
        self.slow: set[StoreState] = set()
        """States that apply no entries, as if busy with the cleanup of a large delete.

        Virtual time stands still meanwhile, so wait with `spin_until`.
        """
        self.catalogs: list[Catalog] = []
        self.stores = self.leader, self.follower, self.other = tuple(map(self._start, IDS))

    def _start(self, server_id: ServerId) -> Any:
        node = LocalNode(server_id, server_id, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        self.catalogs.append(catalog)
        settings = ServerSettings(expects=0, data_dir=None, autopilot=AutopilotSettings())
        link = self.network.link(server_id)
        with patch("svcmesh.store.server.server.PeerTransport", lambda *_: link):
            store = new_consistent_store(
                server_id, catalog, new_servers(list), new_rpc_pool(), settings
            )
        assert store.server is not None
        self.network.servers[server_id] = store.server.consensus
        return store

    async def form(self) -> None:
        consensus = self.leader.server.consensus
        bootstrap = asyncio.create_task(consensus.bootstrap())
        # This uses the writer thread, so keep virtual time from running ahead of it.
        deadline_at = time.monotonic() + 60
        while not consensus.has_lease and time.monotonic() < deadline_at:  # noqa: ASYNC110
            await asyncio.sleep(0)
        await bootstrap
        for size in (2, 3):
            await asyncio.sleep(0.3)
            assert consensus.change_members(Membership.of(set(IDS[:size]))) is None
        await asyncio.sleep(0.3)
        await put(self.leader, b"old")
        await asyncio.sleep(0.3)

    async def close(self) -> None:
        for store in self.stores:
            await store.close()

    def isolate(self, store: Any) -> None:
        self.network.cut.add(store.server.consensus.id)


@asynccontextmanager
async def cluster() -> AsyncIterator[Cluster]:
    """Run a cluster in which the key `k` has the value `old`."""
    servers = Cluster()
    is_cleaned_up = vars(StoreState)["is_cleaned_up"].fget
    slowed = property(lambda state: state not in servers.slow and is_cleaned_up(state))
    with patch.object(StoreState, "is_cleaned_up", slowed):
        try:
            await servers.form()
            yield servers
        finally:
            await servers.close()


async def put(store: Any, value: bytes) -> None:
    await store.service.write(KvSet("k", value, 0))


async def spin_until(condition: Callable[[], object]) -> bool:
    """Run the event loop without advancing time. Return whether `condition` became true."""
    for _ in range(200):
        if condition():
            return True
        await asyncio.sleep(0)
    return False
