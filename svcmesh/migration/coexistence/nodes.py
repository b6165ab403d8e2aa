"""Provides alias checks with the health of other nodes, read from the Consul servers.

Before the cutover, the svcmesh catalog contains only migrated hosts.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Struct, field

from svcmesh.catalog.records import CheckRecord
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.errors import DecodeError
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.coexistence.active_store import ActiveStoreTracker
from svcmesh.migration.coexistence.blocking import index_of
from svcmesh.migration.coexistence.reads import ConsulReads
from svcmesh.migration.coexistence.rows import NodeChecks, node_checks_untrusted
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.services.active import ActiveServices
from svcmesh.services.checks.alias import NotKnownYetError, OtherNodes
from svcmesh.services.definitions.checks import Alias

WAIT_S: Final = 300.0
RETRY_S: Final = 2.0


class _WatchedNode(Struct, eq=False):
    """A node that at least one alias check watches."""

    task: asyncio.Task[None] | None = None
    is_known: bool = False
    found: NodeChecks | None = None
    """The node's checks, or None if the node does not exist."""
    watches: dict[object, Callable[[], None]] = field(default_factory=dict)

    def notify(self) -> None:
        """Call and remove all registered callbacks."""
        watches, self.watches = self.watches, {}
        for on_change in watches.values():
            on_change()


class CoexistenceNodes:
    """Provides alias checks with the health of other nodes in coexistence mode.

    Before the store cutover, it runs a blocking query against Consul for each watched node. After
    the cutover, it delegates to `own`, which reads the svcmesh catalog.
    """

    def __init__(
        self,
        own: OtherNodes,
        datacenter: str,
        reads: ConsulReads,
        active_store: ActiveStoreTracker,
        running: ActiveServices,
    ) -> None:
        """Create the source. `running` provides the alias checks and their ACL tokens."""
        self._own, self.own_name = own, own.own_name
        self._datacenter, self._reads, self._running = datacenter.lower(), reads, running
        self._active_store = active_store
        self._watched: dict[str, _WatchedNode] = {}
        active_store.listen(self._notify_all)

    def close(self) -> None:
        """Cancel all blocking queries."""
        for watched in self._watched.values():
            if watched.task is not None:
                watched.task.cancel()
        self._watched.clear()

    def checks(self, node: str, service_id: str) -> list[CheckRecord] | None:
        """Return the checks of a node and one of its services; see `OtherNodes.checks`."""
        if self._active_store.is_svcmesh:
            return self._own.checks(node, service_id)
        watched = self._watched.get(node.lower())
        if watched is None or not watched.is_known:
            raise NotKnownYetError
        return None if watched.found is None else watched.found.of(service_id)

    def watch(self, node: str, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call `on_change` once when the node's checks change. Return a cancel function."""
        if self._active_store.is_svcmesh:
            return self._own.watch(node, on_change)
        name, key = node.lower(), object()
        watched = self._watched.get(name)
        if watched is None:
            watched = self._watched[name] = _WatchedNode()
            watched.task = asyncio.create_task(self._watch_node(name, watched))
        watched.watches[key] = on_change

        def cancel() -> None:
            watched.watches.pop(key, None)

        return cancel

    def _notify_all(self) -> None:
        for watched in [*self._watched.values()]:
            watched.notify()

    def _token(self, name: str) -> str:
        """Return the token of an alias check that targets node `name`, or "" for the default."""
        for check_id in self._running.table:
            check = self._running.table[check_id].definition
            if isinstance(check.source, Alias) and check.source.node.lower() == name:
                service = self._running.services.get(check.service_id)
                if token := check.token or ("" if service is None else service.token):
                    return token
        return ""

    async def _watch_node(self, name: str, watched: _WatchedNode) -> None:
        index = 0
        while watched.watches and not self._active_store.is_svcmesh:
            TOKEN.set(self._token(name))
            try:
                response = await self._reads.read(
                    self._datacenter,
                    f"/v1/internal/ui/node/{path_segment(name)}",
                    index=index,
                    wait_s=WAIT_S,
                )
                found = node_checks_untrusted(response.body)
            except NoPathError, UnreachableError, DecodeError:
                await asyncio.sleep(RETRY_S)
                continue
            index = index_of(response)
            if not watched.is_known or found != watched.found:
                watched.is_known, watched.found = True, found
                watched.notify()
                # Yield, so that the notified alias checks can register their next watch.
                await asyncio.sleep(0)
            if not index:
                await asyncio.sleep(RETRY_S)
        self._watched.pop(name, None)
